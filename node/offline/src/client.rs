//! An API client that records the masters' responses about the objects that the node keeps for offline use, and replays those responses
//! while the node is offline.
//!
//! Callers cannot tell a replayed response from a real one, so the same code starts a pod whether or not a master is reachable.

#[cfg(test)]
mod tests;

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::BodyExt;
use http_body_util::combinators::UnsyncBoxBody;
use kube::client::Body;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::request::{REPLAYED, TRUST_BUNDLES, Verb, classify};
use crate::store::Store;

/// The lifetime in seconds that is reported for a stored token when the node hands it out again while no master is reachable. It is short,
/// so that the token is replaced soon after a master has returned.
const REPLAYED_TOKEN_SECONDS: i64 = 20;

type Reply = Response<UnsyncBoxBody<Bytes, kube::Error>>;

/// Wraps the masters' client in one that records responses in `store` and replays them while the node is offline.
pub fn client(masters: kube::Client, store: Store, offline: watch::Receiver<bool>) -> kube::Client {
    let service = tower::service_fn(move |request| handle(request, masters.clone(), store.clone(), offline.clone()));
    kube::Client::new(service, "default")
}

async fn handle(
    request: Request<Body>,
    masters: kube::Client,
    store: Store,
    mut offline: watch::Receiver<bool>,
) -> kube::Result<Reply> {
    let (head, body) = request.into_parts();
    let body = body.collect_bytes().await?;
    let subject = classify(&head.method, &head.uri, &body);
    let response = masters.send(Request::from_parts(head, body.into()));
    match subject {
        None => Ok(response.await?.map(BodyExt::boxed_unsync)),
        Some((Verb::Watch, key)) => Ok(record_events(response.await?, store, key)),
        Some((Verb::WatchReplayed, _)) => {
            let _ = offline.wait_for(|offline| !offline).await;
            // The watcher lists again, and gets what the masters have.
            let event = json!({"type": "ERROR", "object": failure(StatusCode::GONE, "Expired")});
            Ok(reply(StatusCode::OK, &event))
        }
        Some((verb, key)) => {
            let stored = async {
                offline.wait_for(|offline| *offline).await.ok()?;
                store.get(&key)
            };
            tokio::select! {
                biased;
                Some(object) = stored => Ok(replay(verb, &key, object)),
                response = response => record(verb, response?, &store, &key).await,
            }
        }
    }
}

fn replay(verb: Verb, key: &str, mut object: Value) -> Reply {
    if verb == Verb::List {
        let items = if key == TRUST_BUNDLES {
            items_of(object)
        } else {
            Vec::from_iter(Some(object).filter(|object| !object.is_null()))
        };
        let metadata = json!({"resourceVersion": REPLAYED});
        object = json!({"apiVersion": "v1", "kind": "List", "metadata": metadata, "items": items});
    } else if object.is_null() {
        return reply(StatusCode::NOT_FOUND, &failure(StatusCode::NOT_FOUND, "NotFound"));
    } else if verb == Verb::CreateToken {
        object["spec"]["expirationSeconds"] = REPLAYED_TOKEN_SECONDS.into();
    }
    reply(StatusCode::OK, &object)
}

async fn record(verb: Verb, response: Response<Body>, store: &Store, key: &str) -> kube::Result<Reply> {
    let (head, body) = response.into_parts();
    let body = body.collect_bytes().await?;
    match (verb, serde_json::from_slice::<Value>(&body)) {
        (Verb::Get, _) if head.status == StatusCode::NOT_FOUND => store.put(key, Value::Null),
        (Verb::List, Ok(list)) if head.status.is_success() && key != TRUST_BUNDLES => {
            store.put(key, list["items"][0].clone())
        }
        (_, Ok(object)) if head.status.is_success() => store.put(key, object),
        _ => {}
    }
    Ok(Response::from_parts(head, Body::from(body).boxed_unsync()))
}

/// Records the events of a watch response in `store` as they pass through. Each line is one event, and a line may arrive in several frames.
fn record_events(response: Response<Body>, store: Store, key: String) -> Reply {
    let mut line = Vec::new();
    let mut record = move |data: &[u8]| {
        for part in data.split_inclusive(|byte| *byte == b'\n') {
            line.extend_from_slice(part);
            if part.ends_with(b"\n") {
                record_event(&std::mem::take(&mut line), &store, &key);
            }
        }
    };
    response.map(|body| {
        let recorded = body.map_frame(move |frame| {
            if let Some(data) = frame.data_ref() {
                record(data);
            }
            frame
        });
        recorded.boxed_unsync()
    })
}

fn record_event(line: &[u8], store: &Store, key: &str) {
    let mut event: Value = serde_json::from_slice(line).unwrap_or_default();
    match event["type"].as_str() {
        Some(kind @ ("ADDED" | "MODIFIED" | "DELETED")) if key == TRUST_BUNDLES => {
            // A part of the list must not be taken for all of it.
            let Some(list) = store.get(key) else { return };
            let (mut items, object) = (items_of(list), &event["object"]);
            items.retain(|item| item["metadata"]["name"] != object["metadata"]["name"]);
            items.extend((kind != "DELETED").then(|| object.clone()));
            store.put(key, json!({"items": items}));
        }
        Some("ADDED" | "MODIFIED") => store.put(key, event["object"].take()),
        Some("DELETED") => store.put(key, Value::Null),
        _ => {}
    }
}

fn items_of(mut list: Value) -> Vec<Value> {
    match list.get_mut("items").map(Value::take) {
        Some(Value::Array(items)) => items,
        _ => Vec::new(),
    }
}

fn failure(code: StatusCode, reason: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Status", "status": "Failure", "code": code.as_u16(), "reason": reason,
        "message": format!("{reason}, according to the objects that the node has stored"),
    })
}

fn reply(code: StatusCode, body: &Value) -> Reply {
    let mut reply = Response::new(Body::from(format!("{body}\n").into_bytes()).boxed_unsync());
    *reply.status_mut() = code;
    reply
}
