//! Tests every route and method of the agent's API with accounts that have one verb on one subresource of `nodes`: each account must reach
//! what a kubelet lets it reach. The cluster is faked by a table of permissions.

use std::convert::Infallible;

use axum::body::Body;
use axum::http::{Method, header};
use axum::routing::any;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use serde_json::{Value, json};
use tower::{ServiceExt, service_fn};

use super::*;

const SUBRESOURCES: [&str; 10] =
    ["proxy", "stats", "metrics", "log", "spec", "checkpoint", "healthz", "pods", "configz", "statusz"];
const VERBS: [&str; 6] = ["get", "create", "update", "patch", "delete", "*"];
const METHODS: [(Method, &str); 7] = [
    (Method::GET, "get"),
    (Method::POST, "create"),
    (Method::PUT, "update"),
    (Method::PATCH, "patch"),
    (Method::DELETE, "delete"),
    (Method::HEAD, ""),
    (Method::OPTIONS, ""),
];

/// Returns the subresources that grant access to a path, according to the kubelet's documentation. A new route must be entered here.
fn opened_by(path: &str) -> &'static [&'static str] {
    match path.split('/').nth(1).unwrap_or_default() {
        "stats" => &["stats"],
        "metrics" => &["metrics"],
        "logs" => &["log"],
        "checkpoint" => &["checkpoint"],
        "healthz" => &["healthz", "proxy"],
        "pods" | "runningpods" => &["pods", "proxy"],
        "configz" => &["configz", "proxy"],
        "containerLogs" | "exec" | "attach" | "portForward" | "run" | "unknown" => &["proxy"],
        // Ours, for the leader.
        "volumes" => &["proxy"],
        other => panic!("say here which subresources of nodes open /{other}, as upstream's kubelet has it"),
    }
}

/// A fake API server that answers TokenReviews and SubjectAccessReviews. A token has the form `VERB.SUBRESOURCE`. It authenticates a user
/// of the same name, who may only use that verb on that subresource of the node.
async fn cluster(request: http::Request<kube::client::Body>) -> Result<http::Response<Full<Bytes>>, Infallible> {
    let path = request.uri().path().to_string();
    let body = request.into_body().collect().await.expect("a body");
    let mut review: Value = serde_json::from_slice(&body.to_bytes()).expect("json");
    review["status"] = if path.ends_with("/tokenreviews") {
        let name = review["spec"]["token"].clone();
        let known = name.as_str().is_some_and(|n| n.contains('.'));
        json!({"authenticated": known, "user": {"username": name}})
    } else {
        let name = review["spec"]["user"].as_str().expect("a user");
        let (verb, subresource) = name.split_once('.').expect("a right");
        let asked = &review["spec"]["resourceAttributes"];
        assert_eq!((&asked["resource"], &asked["name"]), (&json!("nodes"), &json!("n")));
        let allowed = (verb == "*" || asked["verb"] == verb) && asked["subresource"] == subresource;
        json!({"allowed": allowed})
    };
    Ok(http::Response::new(Full::from(review.to_string())))
}

fn access() -> Arc<Access> {
    let client = kube::Client::new(service_fn(cluster), "default");
    Arc::new(Access::new(client, "n"))
}

/// Sends a request to the router, and returns the response's status and whether a handler was reached.
async fn ask(router: &Router, method: &Method, path: &str, token: Option<&str>) -> (StatusCode, bool) {
    let mut request = Request::new(Body::empty());
    *request.method_mut() = method.clone();
    *request.uri_mut() = path.parse().expect("a path");
    if let Some(token) = token {
        let value = format!("Bearer {token}").parse().expect("a header");
        request.headers_mut().insert(header::AUTHORIZATION, value);
    }
    let response = router.clone().oneshot(request).await.expect("a response");
    let reached = response.headers().contains_key("reached");
    (response.status(), reached)
}

#[tokio::test]
async fn each_account_can_access_exactly_the_routes_that_its_permission_covers() {
    let reached = || any(|| async { [("reached", "yes")] });
    let paths: Vec<&str> = table().into_iter().map(|(path, _)| path).collect();
    let stubs = paths.iter().map(|path| (*path, reached())).collect();
    let router: Router = guarded(stubs, access());
    for template in paths.iter().chain(&["/unknown"]) {
        let path = template.replace(['{', '}'], "");
        for (method, verb) in &METHODS {
            for token in [None, Some("stranger")] {
                let outcome = ask(&router, method, &path, token).await;
                assert_eq!(outcome, (StatusCode::UNAUTHORIZED, false), "{method} {path} {token:?}");
            }
            for (has, subresource) in VERBS.iter().flat_map(|v| SUBRESOURCES.map(|s| (*v, s))) {
                let may = (has == "*" || has == *verb) && opened_by(&path).contains(&subresource);
                let account = format!("{has}.{subresource}");
                let outcome = ask(&router, method, &path, Some(&account)).await;
                let expect = match (may, *template) {
                    (false, _) => (StatusCode::FORBIDDEN, false),
                    (true, "/unknown") => (StatusCode::NOT_FOUND, false),
                    (true, _) => (StatusCode::OK, true),
                };
                assert_eq!(outcome, expect, "{method} {path} as {account}");
            }
        }
    }
}

/// Checks that the unauthenticated read-only port serves only the read routes. The routes that give access into pods are not served there,
/// whatever permissions the caller has.
#[tokio::test]
async fn read_only_port_serves_only_read_routes() {
    let reached = || any(|| async { [("reached", "yes")] });
    let open: Vec<&str> = readable().into_iter().map(|(path, _)| path).collect();
    let stubs = open.iter().map(|path| (*path, reached())).collect();
    let router: Router = read_only(stubs);
    let all = table().into_iter().map(|(path, _)| path);
    for template in all.chain(["/unknown", "/execute"]) {
        let path = template.replace(['{', '}'], "");
        let expect = match template {
            template if open.contains(&template) => (StatusCode::OK, true),
            "/configz" | "/volumes/{call}" | "/unknown" | "/execute" => (StatusCode::NOT_FOUND, false),
            _ => (StatusCode::METHOD_NOT_ALLOWED, false),
        };
        for token in [None, Some("*.proxy")] {
            let outcome = ask(&router, &Method::GET, &path, token).await;
            assert_eq!(outcome, expect, "{path} {token:?}");
        }
    }
    let exposed = [
        "/healthz",
        "/pods",
        "/pods/",
        "/stats/summary",
        "/metrics",
        "/metrics/resource",
        "/metrics/cadvisor",
        "/metrics/probes",
        "/metrics/slis",
    ];
    assert_eq!(open, exposed, "say here what everybody may read on a port without accounts");
}

/// Checks that a path which only begins like a permitted path, or which traverses out of it, gives no further access.
#[tokio::test]
async fn unnormalized_paths_do_not_bypass_authorization() {
    let reached = || any(|| async { [("reached", "yes")] });
    let router: Router = guarded(vec![("/exec/{a}/{b}/{c}", reached())], access());
    for path in
        ["/stats/../exec/a/b/c", "/stats/%2e%2e/exec/a/b/c", "//exec/a/b/c", "/%65xec/a/b/c", "/statsx/../exec/a/b/c"]
    {
        let (_, reached) = ask(&router, &Method::GET, path, Some("*.stats")).await;
        assert!(!reached, "{path}");
    }
}

#[tokio::test]
async fn handler_panic_fails_only_its_own_request() {
    async fn broken() -> &'static str {
        panic!("on purpose")
    }
    let router: Router = guarded(vec![("/stats", any(broken)), ("/pods", any(|| async {}))], access());
    let (status, _) = ask(&router, &Method::GET, "/stats", Some("get.stats")).await;
    assert_eq!(status, StatusCode::INTERNAL_SERVER_ERROR);
    let (status, _) = ask(&router, &Method::GET, "/pods", Some("get.pods")).await;
    assert_eq!(status, StatusCode::OK);
}
