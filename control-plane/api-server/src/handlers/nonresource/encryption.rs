//! `/xebec/secrets-encryption`: GET reports which keys the stored Secrets are encrypted with, and POST changes the key.
//!
//! No default role names the path, so only superusers can use it until an administrator grants it to others.

use api_machinery::Status;
use http::{Method, StatusCode};

use crate::endpoints::{Context, Response};
use crate::handlers::Core;
use crate::storage::encryption::EncryptionError;
use crate::storage::errors::from_store;

pub(super) const PATH: &str = "/xebec/secrets-encryption";

pub(super) async fn run(core: &Core, cx: &Context) -> Result<Response, Status> {
    let Some(encryption) = core.encryption.clone() else {
        return Err(Status::no_such_path());
    };
    let status = match cx.method {
        Method::GET | Method::HEAD => encryption.status().await,
        // A caller who goes away does not stop it half way.
        Method::POST => tokio::spawn(async move { encryption.rotate().await }).await.map_err(Status::internal_error)?,
        _ => return Err(Status::method_not_allowed()),
    };
    let status = status.map_err(|error| match error {
        EncryptionError::Store(error) => from_store(error),
        other => Status::internal_error(other),
    })?;
    let body = serde_json::to_vec(&status).map_err(Status::internal_error)?;
    Ok(Response::json(StatusCode::OK, body))
}
