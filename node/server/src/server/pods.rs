//! The handlers of `/pods`, which lists the pods that the node should run, and of `/runningpods/`, which lists the pods that the runtime
//! runs.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use node_resources::stats;
use serde_json::{Value, json};

use super::{Context, error_response};

fn list(items: Value) -> Response {
    let list = json!({"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items});
    axum::Json(list).into_response()
}

/// Handles `GET /pods`: lists this node's pods, each with the latest status that the agent has computed.
pub(super) async fn desired(State(context): State<Context>) -> Response {
    list(json!(context.pods.with_local_status()))
}

/// Handles `GET /runningpods/`.
pub(super) async fn running(State(context): State<Context>) -> Response {
    let pods = match stats::running(&context.stats).await {
        Ok(pods) => pods,
        Err(status) => {
            let message = status.message().to_owned();
            return error_response(StatusCode::INTERNAL_SERVER_ERROR, message);
        }
    };
    let pod = |pod: &stats::Pod| {
        let containers = pod.containers.iter();
        let containers = containers.map(|c| json!({"name": c.name, "image": c.image}));
        json!({
            "metadata": {"name": pod.name, "namespace": pod.namespace, "uid": pod.uid},
            "spec": {"containers": containers.collect::<Vec<_>>()},
            "status": {},
        })
    };
    list(pods.iter().map(pod).collect())
}
