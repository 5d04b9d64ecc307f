//! Writes what was decided about a CRD: its conditions and the names that it got.
//!
//! Upstream: `staging/src/k8s.io/apiextensions-apiserver/pkg/controller/status`.

use std::sync::Arc;
use std::time::Duration;

use api_client::{Backend, Call, User, Verb};
use api_machinery::Status;
use bytes::Bytes;
use serde_json::{Value, json};

use super::PATH;
use crate::handlers::Core;
use crate::storage::store::Revision;

/// How long to wait for a store that does not respond.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// The status that a CRD should have.
#[derive(Debug)]
pub(super) struct StatusUpdate {
    pub name: Arc<str>,
    /// What the CRD was at when this was decided.
    pub revision: Revision,
    pub status: Value,
}

/// Writes a decision, if the CRD is still as it was: else the next change decides again, here or on another server.
pub(super) async fn write(core: Arc<Core>, backend: Arc<dyn Backend>, decision: StatusUpdate) {
    let set = json!({"op": "add", "path": "/status", "value": decision.status});
    while !core.stopping() {
        let written = change(
            &*backend,
            &decision.name,
            decision.revision,
            std::slice::from_ref(&set),
        )
        .await;
        match written {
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

/// Changes a CRD's metadata and status, if it is still at a revision. Returns the revision that it is at then.
///
/// # Errors
/// 422 where it is at another one, and as for any write.
pub(super) async fn change(
    backend: &dyn Backend,
    name: &str,
    revision: Revision,
    operations: &[Value],
) -> Result<Bytes, Status> {
    let version = revision.to_string();
    let test = json!({"op": "test", "path": "/metadata/resourceVersion", "value": version});
    let patch: Vec<&Value> = std::iter::once(&test).chain(operations).collect();
    let call = Call {
        user: User::api_server(),
        verb: Verb::Patch,
        path: format!("{PATH}/{name}/status?fieldManager=kube-apiserver"),
        content_type: "application/json-patch+json",
        body: json!(patch).to_string().into(),
        fence: None,
    };
    backend.call(call).await
}
