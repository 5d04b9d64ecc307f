//! Keeps the Node's promise of self-fencing true: either an `xebec-fence` guards the pods, or the promise goes (ADR 0165).

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kube::api::{Api, Patch, PatchParams};
use node_core::config::AgentConfig;
use node_core::self_fence::SelfFence;
use node_pods::fence::{self, FenceError, Guard};
use self_fence::{ANNOTATION, has_promise};
use serde_json::json;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::Registrar;

/// How long a stopping agent tries to reach a master.
const TIMEOUT: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(250);
/// The delay after `xebec-fence` could not be started.
const START_RETRY: Duration = Duration::from_secs(10);
const FIX: &str = "see the agent's log; meanwhile this node's StatefulSet pods wait if it is lost";

/// The task that runs `xebec-fence`, and tells the registrar whether the node can promise.
#[derive(Clone)]
pub(crate) struct Promise {
    pub(crate) config: Arc<AgentConfig>,
    /// `None` without `--self-fence`.
    pub(crate) fence: Option<SelfFence>,
    pub(crate) registrar: Arc<Registrar>,
    /// Whether every pod of the node has a worker.
    pub(crate) knows_pods: watch::Receiver<bool>,
}

impl Promise {
    /// Never returns.
    pub(crate) async fn keep(self) {
        let Some(fence) = self.fence.clone() else {
            return self.retire().await;
        };
        let check = self.config.health.check("self-fence", FIX);
        let mut knows_pods = self.knows_pods.clone();
        tokio::select! {
            () = self.retire() => {}
            _ = knows_pods.wait_for(|knows| *knows) => {}
        }
        loop {
            let started = Guard::start(&self.config.data_dir, &fence).await;
            let can_promise = started.is_ok();
            self.registrar.can_promise.send_if_modified(|could| std::mem::replace(could, can_promise) != can_promise);
            match started {
                Ok(guard) => {
                    check.pass();
                    let error = guard.keep_informed().await;
                    tracing::warn!(%error, "replacing the process that fences pods");
                }
                Err(error) => {
                    let fix = if let FenceError::Softdog(unusable) = &error { unusable.fix() } else { FIX };
                    check.fail_with_fix(format_args!("this node does not fence itself: {error}"), fix);
                    let _ = timeout(START_RETRY, self.retire()).await;
                }
            }
        }
    }

    /// Ends self-fencing once the Node has no promise. Until then a former `xebec-fence` keeps it, so that a restart postpones no deadline.
    /// Never returns.
    async fn retire(&self) {
        let mut state = self.registrar.state.subscribe();
        drop(state.wait_for(|state| state.node().is_some_and(|node| !has_promise(&node))).await);
        fence::stop(&self.config.data_dir).await;
        self.fence.iter().for_each(|fence| fence.set_on(false));
        std::future::pending().await
    }
}

/// Removes the promise from the Node, and then ends `xebec-fence`. The agent brings both back after its next start.
pub(crate) async fn withdraw(client: kube::Client, config: &AgentConfig) {
    let (nodes, params) = (Api::<Node>::all(client), PatchParams::default());
    let removed = async {
        // The first write changes the Node even without a promise, so that one which is still on its way fails.
        for value in [Some("false"), None] {
            let patch = Patch::Merge(json!({"metadata": {"annotations": {ANNOTATION: value}}}));
            while nodes.patch(&config.node_name, &params, &patch).await.is_err() {
                sleep(RETRY).await;
            }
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
