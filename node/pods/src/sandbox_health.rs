//! The health check `sandboxes`. A runtime or a CNI plugin can report that it is ready, and still fail for every pod.

use std::sync::Arc;
use std::time::Duration;

use health::{FailureStreak, Health};
use k8s_openapi::api::core::v1::Pod;
use node_core::spec;
use parking_lot::Mutex;

const PERIOD: Duration = Duration::from_secs(5);
const FIX: &str = "see the pod's Events, and the logs of the container runtime and the CNI provider";

/// The outcomes of the requests to create a sandbox.
#[derive(Default)]
pub struct SandboxHealth {
    failures: FailureStreak,
    last_failed_workload: Mutex<String>,
}

impl SandboxHealth {
    pub(crate) fn record_success(&self, pod: &Pod) {
        // A pod in the host's network says nothing about the CNI plugin.
        if !spec::host_network(pod) {
            self.failures.clear();
        }
    }

    /// Counts a failure unless the previous one was of the same workload, whose own spec may be the cause.
    pub(crate) fn record_failure(&self, pod: &Pod, why: &str) {
        let namespace = spec::namespace(pod);
        let name = pod.metadata.name.as_deref().unwrap_or_default();
        let workload = format!("{namespace}/{}", pod.metadata.generate_name.as_deref().unwrap_or(name));
        let mut last = self.last_failed_workload.lock();
        if *last != workload {
            *last = workload;
            self.failures.fail(format!("new pods get no sandbox, such as {namespace}/{name}: {why}"));
        }
    }

    /// Keeps the health check up to date. Never returns.
    pub async fn report(self: Arc<Self>, health: Health) {
        let check = health.check("sandboxes", FIX);
        loop {
            check.record_causes(self.failures.lasting_cause());
            tokio::time::sleep(PERIOD).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(workload: &str, host_network: bool) -> Pod {
        let spec = json!({"containers": [], "hostNetwork": host_network});
        serde_json::from_value(json!({"metadata": {"generateName": workload}, "spec": spec})).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn sandbox_failures_of_several_workloads_are_a_problem_of_the_node() {
        let health = Health::default();
        let sandboxes = Arc::new(SandboxHealth::default());
        tokio::spawn(sandboxes.clone().report(health.clone()));
        for (workloads, problems) in [(["a", "a"], 0), (["a", "b"], 1)] {
            for workload in workloads.repeat(4) {
                sandboxes.record_failure(&pod(workload, false), "no address");
                tokio::time::sleep(2 * PERIOD).await;
            }
            assert_eq!(health.problems().len(), problems, "{workloads:?}");
        }
        for (host_network, problems) in [(true, 1), (false, 0)] {
            sandboxes.record_success(&pod("c", host_network));
            tokio::time::sleep(2 * PERIOD).await;
            assert_eq!(health.problems().len(), problems);
        }
    }
}
