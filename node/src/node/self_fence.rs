//! Keeps the Node's annotation of self-fencing true while the agent does not run: either a watchdog fences the pods, or the annotation goes.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kube::api::{Api, Patch, PatchParams};
use node_core::config::AgentConfig;
use node_core::self_fence::{ANNOTATION, Contact};
use node_pods::fence;
use serde_json::json;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::registration::Registration;

/// How long a stopping agent tries to reach a master.
const TIMEOUT: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(250);

/// Runs a watchdog if the node fences itself, which `contact` shows. Returns if that fails.
///
/// Until the node has registered, the watchdog of the former agent stays, so that a restart does not postpone the fencing.
pub(crate) async fn run_watchdog(
    (config, contact, mut registration): (Arc<AgentConfig>, Option<Contact>, watch::Receiver<Registration>),
) {
    let _ = registration.wait_for(|state| !matches!(state, Registration::Pending)).await;
    let Some(contact) = contact else {
        fence::stop(&config.data_dir).await;
        return std::future::pending().await;
    };
    if let Err(error) = fence::start_and_feed(&config.data_dir, &contact).await {
        tracing::warn!(%error, "failed to run the watchdog of self-fencing");
    }
}

/// Removes the annotation from the Node, and then ends the watchdog. The agent brings both back after its next start.
pub(crate) async fn withdraw(client: kube::Client, config: &AgentConfig) {
    let (nodes, params) = (Api::<Node>::all(client), PatchParams::default());
    let patch = Patch::Merge(json!({"metadata": {"annotations": {ANNOTATION: null}}}));
    let removed = async {
        while nodes.patch(&config.node_name, &params, &patch).await.is_err() {
            sleep(RETRY).await;
        }
    };
    if timeout(TIMEOUT, removed).await.is_ok() {
        fence::stop(&config.data_dir).await;
    } else {
        tracing::warn!(
            "failed to turn off self-fencing on the Node, so its pods are killed unless it reaches a master in time"
        );
    }
}
