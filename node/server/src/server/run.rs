//! The handler of `/run`, which runs a command in a container to completion and responds with its output.

use std::time::Duration;

use axum::extract::{Path, RawQuery, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};

use super::{Context, error_response};

/// The timeout of a command that is run in a container through the kubelet API's endpoint `/run`.
const RUN_TIMEOUT: Duration = Duration::from_secs(600);

/// Handles `POST /run/NAMESPACE/POD/CONTAINER?cmd=…`.
pub(super) async fn handle(
    State(context): State<Context>,
    Path((namespace, pod, container)): Path<(String, String, String)>,
    RawQuery(query): RawQuery,
) -> Response {
    let pairs = super::exec::form(query.as_deref().unwrap_or_default());
    let command: Vec<String> = pairs
        .into_iter()
        .filter(|(name, _)| name == "cmd")
        .flat_map(|(_, value)| value.split(' ').map(str::to_string).collect::<Vec<_>>())
        .collect();
    let id = match context.running_container(&namespace, &pod, &container).await {
        Ok(id) => id,
        Err(response) => return *response,
    };
    let _permit = match context.limits.run() {
        Ok(permit) => permit,
        Err(response) => return *response,
    };
    match context.deps.cri.exec_sync(&id, command, RUN_TIMEOUT).await {
        Ok(result) => {
            let mut output = result.stdout;
            output.extend(result.stderr);
            if result.exit_code == 0 {
                return output.into_response();
            }
            let message = format!("{}command exited with {}", String::from_utf8_lossy(&output), result.exit_code);
            error_response(StatusCode::INTERNAL_SERVER_ERROR, message)
        }
        Err(status) => error_response(StatusCode::INTERNAL_SERVER_ERROR, status.message().to_string()),
    }
}
