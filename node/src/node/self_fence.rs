//! Tells the cluster that a node no longer fences itself. Its containers outlive the agent, so their pods must not be replaced.

use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kube::api::{Api, Patch, PatchParams};
use node_core::self_fence::ANNOTATION;
use serde_json::json;
use tokio::time::{sleep, timeout};

/// How long a stopping agent tries to reach a master.
const TIMEOUT: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(250);

/// Removes the annotation of self-fencing from a Node. The agent sets it again when it next registers.
pub(crate) async fn withdraw(client: kube::Client, name: &str) {
    let (nodes, params) = (Api::<Node>::all(client), PatchParams::default());
    let patch = Patch::Merge(json!({"metadata": {"annotations": {ANNOTATION: null}}}));
    let removed = async {
        while nodes.patch(name, &params, &patch).await.is_err() {
            sleep(RETRY).await;
        }
    };
    if timeout(TIMEOUT, removed).await.is_err() {
        tracing::warn!(
            "failed to turn off self-fencing on the Node, so pods may run twice: start Xebec again, or run `xebec halt`"
        );
    }
}
