//! Buckets with `delete_wins`, through the gateway.

use std::{net::SocketAddr, time::Duration};

use dynkv_http::Options;
use dynkv_net::Role;
use dynkv_proto::PutId;
use dynkv_tests::{
    cluster::Cluster,
    http::{HttpAnswer, request, start_gateway},
};

struct Sessions {
    _cluster: Cluster,
    at: SocketAddr,
}

impl Sessions {
    async fn start(properties: &str) -> Sessions {
        let cluster = Cluster::start(3).await;
        let at = start_gateway(cluster.client(Role::Admin).await, Options::default()).await;
        let set = request(at, "PUT", "/v1/buckets/s", &[], properties.to_owned()).await;
        assert_eq!(set.json()["delete_wins"], true, "{}", set.text());
        Sessions { _cluster: cluster, at }
    }

    async fn send(
        &self,
        method: &str,
        key: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> HttpAnswer {
        request(self.at, method, &format!("/v1/kv/s/{key}"), headers, body.to_owned()).await
    }

    /// Puts with the context of an answer.
    async fn put_after(&self, key: &str, answer: &HttpAnswer, value: &str) -> u16 {
        let context = [("dynkv-context", answer.header("dynkv-context"))];
        self.send("PUT", key, &context, value).await.status
    }

    async fn status(&self, key: &str) -> u16 {
        self.send("GET", key, &[], "").await.status
    }
}

const WINS: &str = r#"{"delete_wins":true,"w":3}"#;

#[tokio::test]
async fn required_context_allows_conditions_and_logouts() {
    let sessions = Sessions::start(r#"{"delete_wins":true,"require_context":true}"#).await;
    for unclear in [&[][..], &[("if-none-match", "\"other\"")]] {
        assert_eq!(sessions.send("PUT", "k", unclear, "v").await.status, 428);
    }
    assert_eq!(sessions.send("PUT", "k", &[("if-none-match", "*")], "v").await.status, 200);
    let read = sessions.send("GET", "k", &[], "").await;
    assert_eq!(sessions.send("DELETE", "k", &[], "").await.status, 200);
    let unchanged = [("if-match", read.header("etag"))];
    assert_eq!(sessions.send("PUT", "k", &unchanged, "edit").await.status, 412);
    assert_eq!(
        (sessions.put_after("k", &read, "edit").await, sessions.status("k").await),
        (200, 404)
    );
}

#[tokio::test]
async fn logout_of_an_expired_session_is_stored() {
    let sessions = Sessions::start(WINS).await;
    let login = sessions.send("PUT", "k?ttl=1ms", &[], "v").await;
    while sessions.status("k").await == 200 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(sessions.send("DELETE", "k", &[], "").await.status, 404);
    assert_eq!(
        (sessions.put_after("k", &login, "edit").await, sessions.status("k").await),
        (200, 404)
    );
}

#[tokio::test]
async fn repeated_login_does_not_outlive_the_logout() {
    let (sessions, id) = (Sessions::start(WINS).await, PutId(7).to_string());
    let login = sessions.send("PUT", "k?blind", &[("dynkv-put-id", &id)], "v").await;
    assert_eq!((login.status, sessions.send("DELETE", "k", &[], "").await.status), (200, 200));
    let repeated = sessions.send("PUT", "k?blind", &[("idempotency-key", &id)], "v").await;
    assert_eq!(repeated.status, 200);
    assert_eq!(sessions.put_after("k", &repeated, "edit").await, 400);
    assert_eq!(sessions.status("k").await, 404);
}

#[tokio::test]
async fn repeated_logout_does_not_end_the_next_login() {
    let (sessions, id) = (Sessions::start(WINS).await, PutId(7).to_string());
    sessions.send("PUT", "k", &[], "alice").await;
    sessions.send("DELETE", "k", &[("dynkv-put-id", &id)], "").await;
    sessions.send("PUT", "k", &[], "bob").await;
    let repeated = sessions.send("DELETE", "k", &[("idempotency-key", &id)], "").await;
    assert_eq!(sessions.put_after("k", &repeated, "carol").await, 200);
    let read = sessions.send("GET", "k", &[("accept", "application/json")], "").await;
    assert_eq!(read.json()["siblings"].as_array().map(Vec::len), Some(2), "{}", read.text());
}
