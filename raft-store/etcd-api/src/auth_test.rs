//! Tests that no guarded call succeeds without credentials, or with permissions that were revoked while it was in flight.

use axum::body::Body;
use http::HeaderValue;
use http_body_util::BodyExt;
use raft_store::{Error, KeyRange, PutRequest, RangeRequest, Store};
use serde_json::{Value, json};
use tonic::Status;

use crate::auth::Credentials;
use crate::dispatch::Dispatch;
use crate::front::{Front, Options};
use crate::methods::METHODS;
use crate::serve::Endpoints;

/// Sends a request to `path`, and returns the beginning of the response body, or the message of its gRPC status.
async fn call(front: &Front, path: &str, header: (&str, &str), body: Vec<u8>) -> String {
    let request = http::Request::post(path).header(header.0, header.1);
    let dispatch = Dispatch::new(front, Endpoints::Everything);
    let (head, mut body) = dispatch.call(request.body(Body::from(body)).unwrap()).await.into_parts();
    let status = |headers: &http::HeaderMap| Status::from_header_map(headers).unwrap().message().to_owned();
    match body.frame().await.map(|frame| frame.unwrap().into_data()) {
        Some(Ok(data)) => String::from_utf8_lossy(&data).into_owned(),
        Some(Err(trailers)) => status(trailers.trailers_ref().unwrap()),
        None => status(&head.headers),
    }
}

async fn auth(front: &Front, token: &str, path: &str, body: Value) -> String {
    let text = call(front, &format!("/v3/auth/{path}"), ("authorization", token), body.to_string().into()).await;
    let response: Value = serde_json::from_str(&text).unwrap();
    assert!(response["header"].is_object(), "{path}: {text}");
    response["token"].as_str().unwrap_or_default().to_owned()
}

/// Starts an etcd API with authentication enabled and the users `root` and `other`, who both have the role `root`.
async fn enabled() -> (Front, tempfile::TempDir) {
    let mut options = Options::default();
    options.auth.bcrypt_cost = 4;
    let (front, dir) = crate::testing::front(options).await;
    for name in ["root", "other"] {
        auth(&front, "", "user/add", json!({"name": name})).await;
        auth(&front, "", "user/grant", json!({"user": name, "role": "root"})).await;
    }
    auth(&front, "", "enable", json!({})).await;
    (front, dir)
}

#[tokio::test]
async fn etcd_api_methods_require_an_authenticated_user_when_authentication_is_enabled() {
    let (front, _dir) = enabled().await;
    for method in METHODS.iter() {
        // As much as passes validation: a first field that is a key, or a message with one.
        let message: &[u8] = match method.name {
            _ if method.service == "grpc.health.v1.Health" => continue,
            "Authenticate" | "Status" | "MemberList" => continue,
            "Range" | "RangeStream" | "Put" | "DeleteRange" | "Watch" | "Proclaim" | "Resign" => b"\n\x03\n\x01k",
            _ => b"",
        };
        let path = format!("/{}/{}", method.service, method.name);
        let framed = [&[0, 0, 0, 0, message.len() as u8], message].concat();
        let text = call(&front, &path, ("content-type", "application/grpc"), framed).await;
        assert!(text.contains("user name is empty"), "{path}: {text}");
    }
    front.store.shutdown().await;
}

#[tokio::test]
async fn revoking_an_etcd_users_role_rejects_that_users_request_in_flight() {
    let (front, _dir) = enabled().await;
    let token = auth(&front, "", "authenticate", json!({"name": "other"})).await;
    let credentials = Credentials::Token(HeaderValue::from_str(&token).unwrap());
    let (caller, before) = (front.for_caller(Some(credentials)), front.store.auth_rows());
    let (front, token) = (&front, &token);
    let put = PutRequest { key: "k".into(), ..Default::default() };
    let late = |store: Store, put| async move {
        auth(front, token, "user/revoke", json!({"name": "other", "role": "root"})).await;
        store.put(put).await
    };
    let outcome = caller.authorized(put.clone(), |access, put| access.put(put), late).await;
    assert_eq!(outcome.unwrap_err().to_string(), "etcdserver: permission denied");
    let range = RangeRequest { range: KeyRange::all(), ..Default::default() };
    for version in [0, before.version] {
        let stale = front.store.authorized_by(version);
        assert_eq!(stale.put(put.clone()).await, Err(Error::Fenced));
        assert_eq!(stale.range(range.clone()).await, Err(Error::Fenced));
        assert_eq!(stale.txn(Default::default()).await, Err(Error::Fenced));
        assert_eq!(stale.long_range(&range).await.err(), Some(Error::Fenced));
    }
    let undone = front.store.replace_auth_rows(&before, true, &before.rows);
    assert_eq!(undone.await, Err(Error::Fenced));
    assert_eq!(front.store.put(put).await.unwrap().revision, 2, "the first write");
    front.store.shutdown().await;
}
