//! `/volumes/…`: the routes through which the leader creates, expands and deletes the local volumes of this node. The calls are those of
//! CSI's controller service, in JSON. `restore` brings a deleted volume back, and an administrator calls `purge` to delete kept data.

use std::time::Duration;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use node_volumes::{KeepRequest, LocalVolumes, ProvisionedVolume, VolumeRequest};
use serde::Deserialize;
use serde_json::{Value, json};
use tonic::{Code, Status};

use super::Context;

/// The body of a request to the agent's `/volumes` API, which manages local volumes. It has the volume's handle, and fields that only some
/// operations use.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Call {
    handle: String,
    /// The requested size of the volume in bytes.
    bytes: u64,
    fs_type: String,
    block: bool,
    claim: String,
    claim_uid: String,
    /// How long the data of a deleted volume is kept.
    keep_seconds: u64,
}

/// Handles `POST /volumes/{create,expand,delete,restore,purge}`.
pub(super) async fn handle(State(context): State<Context>, Path(name): Path<String>, body: Bytes) -> Response {
    let call = serde_json::from_slice(&body)
        .map_err(|error| Status::invalid_argument(format!("invalid request body: {error}")));
    let result = match call {
        Ok(call) => execute(&context.deps.local_volumes, &name, call).await,
        Err(status) => Err(status),
    };
    match result {
        Ok(execute) => Json(execute).into_response(),
        Err(status) => rejection(&status),
    }
}

async fn execute(volumes: &LocalVolumes, name: &str, call: Call) -> Result<Value, Status> {
    let mut handle = call.handle.clone();
    let made = match name {
        "create" => {
            let volume_request = VolumeRequest {
                handle: call.handle,
                bytes: call.bytes,
                fs_type: call.fs_type,
                block: call.block,
                claim: call.claim,
            };
            volumes.create(volume_request).await?
        }
        "expand" => volumes.expand(&call.handle, call.bytes).await?,
        "restore" => {
            let (found, made) = volumes.restore(&call.claim_uid).await?;
            handle = found;
            made
        }
        "purge" => return Ok(json!({"purged": volumes.purge(&call.claim).await?})),
        "delete" if call.keep_seconds > 0 && !call.claim_uid.is_empty() => {
            let request = KeepRequest {
                claim: call.claim,
                claim_uid: call.claim_uid,
                duration: Duration::from_secs(call.keep_seconds),
            };
            return Ok(json!({"keptUntil": volumes.keep(&handle, request).await?}));
        }
        "delete" => {
            volumes.delete(&call.handle).await?;
            return Ok(json!({}));
        }
        other => return Err(Status::unimplemented(format!("no call {other:?}"))),
    };
    let ProvisionedVolume { bytes, fs_type, path, ready } = made;
    Ok(json!({"handle": handle, "bytes": bytes, "fsType": fs_type, "path": path.display().to_string(), "ready": ready}))
}

/// Converts a CSI error to an API `Status` response, so that intermediaries pass it on unchanged. Its reason is the error's CSI code.
fn rejection(status: &Status) -> Response {
    let code = match status.code() {
        Code::InvalidArgument => StatusCode::BAD_REQUEST,
        Code::FailedPrecondition => StatusCode::CONFLICT,
        // Not 404: that is what an agent without this route returns.
        Code::NotFound => StatusCode::GONE,
        Code::Unimplemented => StatusCode::NOT_FOUND,
        Code::ResourceExhausted => StatusCode::INSUFFICIENT_STORAGE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    let body = json!({
        "kind": "Status",
        "apiVersion": "v1",
        "metadata": {},
        "status": "Failure",
        "reason": format!("{:?}", status.code()),
        "message": status.message(),
        "code": code.as_u16(),
    });
    (code, Json(body)).into_response()
}
