//! The worker's handling of a pod's devices: they are requested before the sandbox is created, and released after the last container has
//! ended.

use k8s_openapi::api::core::v1::Pod;
use node_core::spec;
use node_core::termination::Termination;
use node_resources::devices::DeviceError;

use super::worker::{Interrupted, Worker};

impl Worker {
    /// Prepares the pod's devices and returns whether it has them. This precedes the sandbox, since a CNI plugin may ask for them.
    pub(super) async fn prepare_devices(&mut self, pod: &Pod) -> Result<bool, Interrupted> {
        let resources = self.deps.resources.clone();
        let Err(error) = self.wait(pod, resources.prepare_devices(pod)).await? else {
            return Ok(true);
        };
        let (reason, message) = match error {
            DeviceError::Unavailable(_) => {
                let (reason, message) = ("UnexpectedAdmissionError", error.to_string());
                self.fail(&Termination::new(reason, &message));
                (reason, message)
            }
            DeviceError::Prepare(_) => {
                ("FailedPrepareDynamicResources", format!("Failed to prepare dynamic resources: {error}"))
            }
            _ => ("FailedAllocateDevices", format!("Failed to allocate devices: {error}")),
        };
        self.deps.recorder.warning(pod, None, reason, message);
        self.sandbox_retry.postpone(self.deps.clock.now());
        Ok(false)
    }

    /// Releases the pod's devices, and returns whether that succeeded.
    pub(super) async fn release_devices(&self, pod: &Pod) -> bool {
        let Err(error) = self.deps.resources.release_devices(spec::uid(pod)).await else {
            return true;
        };
        let message = format!("Failed to unprepare dynamic resources: {error}");
        let recorder = &self.deps.recorder;
        recorder.warning(pod, None, "FailedUnprepareDynamicResources", message);
        false
    }
}
