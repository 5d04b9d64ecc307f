//! Writes a CRD's status: its conditions and its accepted names.
//!
//! Upstream: `staging/src/k8s.io/apiextensions-apiserver/pkg/controller/status`.

use std::sync::Arc;
use std::time::Duration;

use api_client::{Backend, Client, ObjectKey, Pacer, User, Verb};
use api_machinery::Status;
use bytes::Bytes;
use serde_json::{Value, json};

use super::PATH;
use crate::handlers::Core;
use crate::storage::store::Revision;

/// The delay before a CRD's status write is retried when the store does not respond.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// The status that a CRD should have.
#[derive(Debug)]
pub(super) struct StatusUpdate {
    pub name: Arc<str>,
    /// The revision of the CRD from which this status was computed.
    pub revision: Revision,
    pub status: Value,
}

/// Writes the computed status to the CRD, unless the CRD has changed since the status was computed. In that case nothing is written,
/// because the change makes this server or another one compute a new status.
pub(super) async fn write(core: Arc<Core>, backend: Arc<dyn Backend>, pacer: Pacer, decision: StatusUpdate) {
    let set = json!({"op": "add", "path": "/status", "value": decision.status});
    while !core.stopping() {
        let write = change(&backend, &decision.name, decision.revision, std::slice::from_ref(&set));
        match pacer.run(ObjectKey::new("", &*decision.name), write).await {
            Err(status) if status.code >= 500 || status.code == 429 => {
                tokio::time::sleep(RETRY_AFTER).await;
            }
            Err(status) if !matches!(status.code, 404 | 409 | 422) => {
                let name = &decision.name;
                tracing::warn!(crd = %name, error = %status.message, "failed to update CRD status");
                return;
            }
            _ => return,
        }
    }
}

/// Patches a CRD's metadata and status if it is still at `revision`, and returns the patched CRD, which has its new revision.
///
/// # Errors
///
/// Returns 422 if the CRD is at another revision, and the errors of any write.
pub(super) async fn change(
    backend: &Arc<dyn Backend>,
    name: &str,
    revision: Revision,
    operations: &[Value],
) -> Result<Bytes, Status> {
    let version = revision.to_string();
    let test = json!({"op": "test", "path": "/metadata/resourceVersion", "value": version});
    let patch: Vec<&Value> = std::iter::once(&test).chain(operations).collect();
    let path = format!("{PATH}/{name}/status?fieldManager=kube-apiserver");
    let client = Client::new(backend.clone(), User::api_server());
    client.raw(Verb::Patch, path, "application/json-patch+json", json!(patch).to_string().into()).await
}
