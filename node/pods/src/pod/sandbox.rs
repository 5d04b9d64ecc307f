//! Creates a pod's sandbox, after preparing the pod's devices and creating its cgroup.
//!
//! Upstream: `pkg/kubelet/kuberuntime/kuberuntime_sandbox.go`.

use k8s_openapi::api::core::v1::Pod;
use node_core::spec;
use node_runtime::cri::describe;

use super::worker::{Interrupted, Worker};
use crate::interfaces::{Isolation, SandboxError};
use crate::planted::Fault;

impl Worker {
    /// Returns the pod's runtime handler and user namespace. If they cannot be determined, it returns the error, which keeps every
    /// container of the pod from starting.
    pub(super) async fn isolate(&mut self, pod: &Pod) -> Result<Result<Isolation, SandboxError>, Interrupted> {
        if let Some(known) = &self.isolation {
            return Ok(Ok(known.clone()));
        }
        let launcher = self.deps.launcher.clone();
        let found = self.wait(pod, launcher.isolation(pod)).await?;
        if let Ok(isolation) = &found {
            self.observed.recursive_read_only = isolation.features.recursive_read_only;
            self.isolation = Some(isolation.clone());
        }
        Ok(found)
    }

    pub(super) async fn create_sandbox(&mut self, pod: &Pod, attempt: u32) -> Result<bool, Interrupted> {
        self.assert_may_start();
        let deps = self.deps.clone();
        if !spec::host_network(pod)
            && let Some(error) = self.wait(pod, deps.runtime.network_error()).await?
        {
            let message = format!("network is not ready: {error}");
            deps.recorder.warning(pod, None, "NetworkNotReady", message);
            self.sandbox_retry.postpone(deps.clock.now());
            return Ok(false);
        }
        if !self.prepare_devices(pod).await? {
            return Ok(false);
        }
        if attempt > 0 {
            let message = "Pod sandbox changed, it will be killed and re-created.";
            deps.recorder.normal(pod, None, "SandboxChanged", message);
        }
        let isolation = match self.isolate(pod).await? {
            Ok(isolation) => isolation,
            Err(error) => return Ok(self.no_sandbox(pod, &error.to_string())),
        };
        if let Err(status) = self.wait(pod, deps.runtime.ready_for_sandbox()).await? {
            return Ok(self.no_sandbox(pod, &describe(&status)));
        }
        if let Err(error) = deps.resources.create_cgroup(pod).await {
            return Ok(self.no_sandbox(pod, &format!("the pod's limits cannot be set: {error}")));
        }
        let config = deps.launcher.prepare_sandbox(pod, attempt, &isolation);
        let created = deps.runtime.run_sandbox(config, isolation.handler);
        let created = if Fault::CancelledSandbox.is_planted() { self.wait(pod, created).await? } else { created.await };
        if let Err(status) = created {
            let why = describe(&status);
            deps.sandboxes.record_failure(pod, &why);
            return Ok(self.no_sandbox(pod, &why));
        }
        deps.sandboxes.record_success(pod);
        // A sandbox that dies at once, or gets no address, is not replaced without a delay either.
        self.sandbox_retry.postpone(deps.clock.now());
        Ok(true)
    }

    fn no_sandbox(&mut self, pod: &Pod, why: &str) -> bool {
        let message = format!("Failed to create pod sandbox: {why}");
        let recorder = &self.deps.recorder;
        recorder.warning(pod, None, "FailedCreatePodSandBox", message);
        self.sandbox_retry.postpone(self.deps.clock.now());
        false
    }
}
