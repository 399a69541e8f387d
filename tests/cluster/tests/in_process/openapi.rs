//! The OpenAPI file has every route of the gateway. `.ci/openapi` checks the answers.

use dynkv_http::{Options, Playground};
use dynkv_net::Role;
use dynkv_tests::{
    cluster::Cluster,
    http::{request, start_gateway},
};
use serde_json::Value;

/// Calls `check` with each member of each object below `value`.
fn visit(value: &Value, check: &impl Fn(&str, &Value)) {
    for (name, member) in value.as_object().into_iter().flatten() {
        check(name, member);
        visit(member, check);
    }
    value.as_array().into_iter().flatten().for_each(|item| visit(item, check));
}

/// The rules of `ops/openapi/README.md` that a new member could break. CI runs no generator.
#[test]
fn schemas_suit_generated_clients() {
    let text = include_str!("../../../../crates/http/openapi.json");
    let description: Value = serde_json::from_str(text).unwrap();
    visit(&description, &|name, schema| {
        // A member that also takes text can get a long time in that form.
        let types = schema["type"].to_string();
        if name.ends_with("_ms") && types.contains("integer") && !types.contains("string") {
            assert_eq!(schema["format"], "int64", "{name}");
        }
        assert_ne!(schema["additionalProperties"], false, "{name}");
    });
    for answer in ["Problem", "Fetched", "Sibling", "Written", "FetchedMap", "Counter", "Bucket"] {
        let schema = &description["components"]["schemas"][answer];
        assert_eq!(schema["additionalProperties"], true, "{answer}");
    }
}

#[tokio::test]
async fn every_route_is_described() {
    let cluster = Cluster::start(3).await;
    let playground = Some(Playground::new(async |_| Err("no nodes".into())));
    let options = Options { playground, ..Options::default() };
    let at = start_gateway(cluster.client(Role::Admin).await, options).await;
    let description = request(at, "GET", "/v1/openapi.json", &[], "").await.json();
    let paths = description["paths"].as_object().unwrap();

    // axum does not list its routes.
    let source = include_str!("../../../../crates/http/src/router.rs");
    let routes: Vec<_> =
        source.split(".route(").skip(1).flat_map(|it| it.split('"').nth(1)).collect();
    assert!(routes.len() > 15, "{routes:?}");
    for route in routes {
        let is_described = match route.split_once('{') {
            Some((start, _)) => paths.keys().any(|path| path.starts_with(start)),
            None => paths.contains_key(route),
        };
        assert!(is_described, "{route} is missing from crates/http/openapi.json");
    }
    for listed in request(at, "GET", "/", &[], "").await.json()["paths"].as_array().unwrap() {
        let path = listed.as_str().unwrap().replace("BUCKET", "{bucket}").replace("KEY", "{key}");
        let operations = paths.get(&path).unwrap_or_else(|| panic!("{path} is missing"));
        let refused = request(at, "PATCH", &path.replace(['{', '}'], ""), &[], "").await;
        assert_eq!(refused.status, 405, "{path}");
        let methods = refused.header("allow").split(',').map(|name| name.trim().to_lowercase());
        for method in methods.filter(|method| method != "head") {
            assert!(operations[&method].is_object(), "{method} {path} is missing");
        }
    }
}
