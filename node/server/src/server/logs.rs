//! `/containerLogs`: finds the requested container and streams its log with the requested options.

use std::path::PathBuf;

use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::Response;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use k8s_openapi::jiff;
use node_core::pod_set::PodSet;
use node_core::spec;
use serde::Deserialize;

use super::log_reader::Options;
use super::{Context, error_response, log_reader};

/// The query of `/containerLogs`, as the API server sends it.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct LogQuery {
    follow: Option<String>,
    previous: Option<String>,
    timestamps: Option<String>,
    tail_lines: Option<String>,
    since_seconds: Option<String>,
    since_time: Option<String>,
    limit_bytes: Option<String>,
    stream: Option<String>,
}

/// The error for a query parameter of a container log request whose value cannot be parsed.
#[derive(Debug, thiserror::Error)]
#[error("invalid {name} \"{value}\"")]
struct InvalidParameter {
    name: &'static str,
    value: String,
}

/// Why a container has no log to show, in the kubelet's words.
#[derive(Debug, thiserror::Error)]
enum NoLogError {
    #[error("container \"{container}\" in pod \"{pod}\" is not available")]
    NotAvailable { container: String, pod: String },
    #[error("previous terminated container \"{container}\" in pod \"{pod}\" not found")]
    NoPrevious { container: String, pod: String },
    #[error("container \"{container}\" in pod \"{pod}\" is terminated")]
    Terminated { container: String, pod: String },
    #[error("container \"{container}\" in pod \"{pod}\" is waiting to start: {reason}")]
    Waiting { container: String, pod: String, reason: String },
}

fn flag(value: &Option<String>) -> bool {
    value.as_deref().is_some_and(component_helpers::query_bool)
}

impl LogQuery {
    fn options(&self, now: Timestamp) -> Result<Options, InvalidParameter> {
        let number = |value: &Option<String>, name: &'static str| match value.as_deref().filter(|v| !v.is_empty()) {
            None => Ok(None),
            Some(text) => text.parse::<i64>().map(Some).map_err(|_| InvalidParameter { name, value: text.into() }),
        };
        let since = match (number(&self.since_seconds, "sinceSeconds")?, self.since_time.as_deref()) {
            (Some(seconds), _) => {
                let since = now.checked_sub(SignedDuration::from_secs(seconds));
                Some(since.unwrap_or(Timestamp::MIN))
            }
            (None, Some(text)) if !text.is_empty() => {
                Some(text.parse().map_err(|_| InvalidParameter { name: "sinceTime", value: text.into() })?)
            }
            _ => None,
        };
        let positive = |value: Option<i64>| value.map(|v| u64::try_from(v).unwrap_or(0));
        Ok(Options {
            follow: flag(&self.follow),
            timestamps: flag(&self.timestamps),
            tail_lines: positive(number(&self.tail_lines, "tailLines")?),
            since,
            limit_bytes: positive(number(&self.limit_bytes, "limitBytes")?),
            stream: self.stream.as_deref().filter(|s| *s != "All").map(str::to_lowercase),
        })
    }
}

/// Handles `GET /containerLogs/NAMESPACE/POD/CONTAINER`.
pub(super) async fn handle(
    State(context): State<Context>,
    Path((namespace, pod, container)): Path<(String, String, String)>,
    Query(query): Query<LogQuery>,
) -> Response {
    let Some(found) = context.pods.find(&namespace, &pod) else {
        return error_response(StatusCode::NOT_FOUND, format!("pod \"{pod}\" does not exist\n"));
    };
    let options = match query.options(Timestamp::now()) {
        Ok(options) => options,
        Err(error) => {
            let message = error.to_string();
            return error_response(StatusCode::BAD_REQUEST, format!("{{\"message\": {message:?}}}"));
        }
    };
    if spec::any_container(&found, &container).is_none() {
        return error_response(
            StatusCode::NOT_FOUND,
            format!("container \"{container}\" not found in pod \"{pod}\"\n"),
        );
    }
    let id = match container_id(&found, &container, flag(&query.previous)) {
        Ok(id) => id,
        Err(error) => return error_response(StatusCode::BAD_REQUEST, error.to_string()),
    };
    let status = match context.deps.cri.container_status(&id).await {
        Ok(Some(status)) => status,
        Ok(None) => {
            let message = format!("unable to retrieve container logs for {}://{id}", context.deps.facts.runtime_name);
            return error_response(StatusCode::OK, message);
        }
        Err(status) => {
            return error_response(StatusCode::INTERNAL_SERVER_ERROR, status.message().to_string());
        }
    };
    let stream =
        log_reader::stream(PathBuf::from(status.log_path), options, context.pods.clone(), context.deps.cri.clone(), id);
    let mut response = Response::new(Body::from_stream(stream));
    let plain = http::HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(http::header::CONTENT_TYPE, plain);
    response
}

/// Returns the id of the container whose log is requested, chosen from the pod's status as the kubelet does.
fn container_id(pod: &Pod, container: &str, previous: bool) -> Result<String, NoLogError> {
    let status = pod.status.as_ref();
    let statuses = status.into_iter().flat_map(|s| {
        s.container_statuses
            .iter()
            .flatten()
            .chain(s.init_container_statuses.iter().flatten())
            .chain(s.ephemeral_container_statuses.iter().flatten())
    });
    let (container, pod) = (container.to_string(), spec::name(pod).to_string());
    let Some(found) = statuses.into_iter().find(|s| s.name == container) else {
        return Err(NoLogError::NotAvailable { container, pod });
    };
    let last = found.last_state.as_ref().and_then(|s| s.terminated.as_ref()).and_then(|t| t.container_id.as_deref());
    if previous {
        return last.map(plain_id).ok_or(NoLogError::NoPrevious { container, pod });
    }
    present_id(found, last).map(plain_id).ok_or_else(|| {
        if found.state.as_ref().is_some_and(|s| s.terminated.is_some()) {
            return NoLogError::Terminated { container, pod };
        }
        let reason = found.state.as_ref().and_then(|s| s.waiting.as_ref()).and_then(|w| w.reason.as_deref());
        let reason = match reason {
            Some("ErrImagePull") => "image can't be pulled",
            Some("ImagePullBackOff") => "trying and failing to pull image",
            reason => reason.unwrap_or("ContainerCreating"),
        };
        NoLogError::Waiting { container, pod, reason: reason.into() }
    })
}

fn present_id<'a>(status: &'a ContainerStatus, last: Option<&'a str>) -> Option<&'a str> {
    let state = status.state.as_ref()?;
    if state.running.is_some() {
        return status.container_id.as_deref();
    }
    match &state.terminated {
        Some(terminated) => terminated.container_id.as_deref().or(last),
        None => last,
    }
}

/// Strips the scheme from a container id of the form `containerd://ID`.
fn plain_id(id: &str) -> String {
    id.split_once("://").map_or(id, |(_, id)| id).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[track_caller]
    fn check(state: Value, last: Value, previous: bool, expect: Result<&str, &str>) {
        let pod: Pod = serde_json::from_value(json!({"metadata": {"name": "p"}, "status": {"containerStatuses": [
            {"name": "c", "containerID": "containerd://now", "state": state, "lastState": last, "image": "", "imageID": "",
             "ready": false, "restartCount": 0}]}}))
        .expect("a pod");
        let got = container_id(&pod, "c", previous).map_err(|e| e.to_string());
        assert_eq!(got, expect.map(str::to_string).map_err(str::to_string));
    }

    #[test]
    fn log_request_selects_the_current_or_previous_container_by_status() {
        let dead = json!({"terminated": {"exitCode": 1, "containerID": "containerd://old"}});
        check(json!({"running": {}}), json!({}), false, Ok("now"));
        check(json!({"running": {}}), dead.clone(), true, Ok("old"));
        check(json!({"waiting": {"reason": "CrashLoopBackOff"}}), dead, false, Ok("old"));
        check(
            json!({"waiting": {"reason": "ContainerCreating"}}),
            json!({}),
            false,
            Err("container \"c\" in pod \"p\" is waiting to start: ContainerCreating"),
        );
        check(
            json!({"running": {}}),
            json!({}),
            true,
            Err("previous terminated container \"c\" in pod \"p\" not found"),
        );
    }
}
