//! Ends requests and streams whose certificate or token is revoked or expires.
//!
//! Every route passes through here, so a handler that waits or streams needs no check of its own.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::http::{HeaderMap, Response};
use bytes::Bytes;
use dynkv_client::Client;
use dynkv_client::net::{Credential, RevocationList};
use dynkv_client::proto::Outcome;
use futures_util::future::BoxFuture;
use hyper::body::{Frame, SizeHint};
use tokio::time::{Instant, sleep, sleep_until};
use tonic::Status;

use crate::access::refused;
use crate::problem::{Answer, Problem};

/// How long a request runs before its credential is checked again. Most have ended by then.
const GRACE: Duration = Duration::from_secs(1);

/// How often a gateway asks a node for new revocations.
const REFRESH_PERIOD: Duration = Duration::from_secs(1);

/// How often a gateway repeats its report of credentials that end soon.
const REPORT_PERIOD: Duration = Duration::from_secs(10);

/// Learns revocations from the nodes, and tells them the credentials that end soon. Never returns.
pub(crate) async fn follow_credentials(client: &Client) {
    tokio::join!(follow_revocations(client), report_expiring(client));
}

async fn report_expiring(client: &Client) {
    let (mut reported, mut at) = (Vec::new(), Instant::now());
    loop {
        sleep(REFRESH_PERIOD).await;
        let used = client.revocations().expiring().all();
        if !used.is_empty() && (used != reported || at.elapsed() >= REPORT_PERIOD) {
            (reported, at) = (used.clone(), Instant::now());
            if let Err(error) = client.report_expiring(used).await {
                tracing::debug!(%error, "no node has taken the credentials that end soon");
            }
        }
    }
}

/// Keeps the revocations of `client` up to date, also while it sends no requests.
async fn follow_revocations(client: &Client) {
    loop {
        sleep(REFRESH_PERIOD).await;
        if let Err(error) = client.refresh().await {
            tracing::debug!(%error, "no node has told the latest revocations");
        }
    }
}

/// Resolves when a connection with this certificate must close. Its requests have had their
/// refusals by then.
pub(crate) async fn connection_end(list: &RevocationList, certificate: &Credential) {
    list.ended(certificate).await;
    sleep(2 * GRACE).await;
}

/// Awaits `answer` and passes its body on, for as long as `credential` is in force.
pub(crate) async fn while_in_force(
    list: &Arc<RevocationList>,
    credential: Arc<Credential>,
    is_grpc: bool,
    answer: impl Future<Output = Response<Body>>,
) -> Answer {
    let check_at = Instant::now() + GRACE;
    let response = tokio::select! {
        biased;
        response = answer => response,
        problem = request_end(list, &credential, check_at) => return Err(problem),
    };
    if response.body().size_hint().exact().is_some() {
        return Ok(response);
    }
    let list = list.clone();
    let end = Box::pin(async move { request_end(&list, &credential, check_at).await });
    Ok(response.map(|body| Body::new(Stream { open: Some((body, end)), is_grpc })))
}

/// Resolves when a request with this credential must end, but not before `check_at`.
async fn request_end(list: &RevocationList, credential: &Credential, check_at: Instant) -> Problem {
    sleep_until(check_at).await;
    let reason = list.ended(credential).await;
    // The request may have been a write.
    Problem { outcome: Outcome::Unknown, ..refused(credential, &reason) }
}

/// A body that ends with an error when its credential does, so that it is not taken for complete.
struct Stream {
    open: Option<(Body, BoxFuture<'static, Problem>)>,
    is_grpc: bool,
}

impl HttpBody for Stream {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Some((body, end)) = &mut self.open else { return Poll::Ready(None) };
        let Poll::Ready(problem) = end.as_mut().poll(cx) else {
            return Pin::new(body).poll_frame(cx);
        };
        self.open = None;
        if !self.is_grpc {
            return Poll::Ready(Some(Err(axum::Error::new(problem.detail))));
        }
        let mut trailers = HeaderMap::new();
        let added = Status::from(problem).add_header(&mut trailers);
        Poll::Ready(Some(added.map(|()| Frame::trailers(trailers)).map_err(axum::Error::new)))
    }

    fn is_end_stream(&self) -> bool {
        self.open.as_ref().is_none_or(|(body, _)| body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.open.as_ref().map_or_else(SizeHint::default, |(body, _)| body.size_hint())
    }
}
