//! Recovers device allocations from the running containers, each of which lists its devices in an annotation. When the agent starts, these
//! annotations take precedence over its checkpoints.

use std::collections::{BTreeMap, BTreeSet};

use k8s_cri::v1 as cri;
use k8s_openapi::api::core::v1::{Container, Pod};
use node_core::{labels, spec};
use serde::{Deserialize, Serialize};
use tonic::Status;

use super::Devices;
use super::dra::Claim;

const ANNOTATION: &str = "xebec.io/devices";

/// The devices and claims that were allocated to a container. It is stored as JSON in the container's annotation `xebec.io/devices`, from
/// which a restarted agent recovers the allocation.
#[derive(Serialize, Deserialize)]
struct Record {
    /// The IDs of the devices that device plugins have allocated to the container, keyed by resource name.
    resources: BTreeMap<String, BTreeSet<String>>,
    /// All claims of the container's pod.
    claims: Vec<Claim>,
}

impl Devices {
    /// Returns the key and value of the annotation that records the devices and resource claims of a container that is about to be created.
    /// Returns `None` if there are none to record.
    pub(super) fn annotation(&self, pod: &Pod, container: &Container) -> Option<(String, String)> {
        let record = Record {
            resources: self.plugins.device_ids(spec::uid(pod), &container.name),
            claims: self.dra.claims_of(spec::uid(pod)),
        };
        if record.resources.is_empty() && record.claims.is_empty() {
            return None;
        }
        Some((ANNOTATION.into(), serde_json::to_string(&record).ok()?))
    }

    /// Recovers the device assignments from the containers in the runtime. After its first success, further calls do nothing. No device is
    /// allocated until it has succeeded.
    pub(super) async fn recover(&self) -> Result<(), Status> {
        let recover = || async {
            if !self.cri.gate().lists_are_complete() {
                return Err(Status::unavailable("its containers are not known yet"));
            }
            let containers = self.cri.list_containers(&[]).await?;
            for container in &containers {
                self.adopt(container);
            }
            Ok(())
        };
        self.recovered.get_or_try_init(recover).await.copied()
    }

    fn adopt(&self, container: &cri::Container) -> Option<()> {
        let record: Record = serde_json::from_str(container.annotations.get(ANNOTATION)?).ok()?;
        let uid = container.labels.get(labels::POD_UID)?;
        let name = container.labels.get(labels::CONTAINER_NAME)?;
        let runs = container.state() == cri::ContainerState::ContainerRunning;
        for (resource, ids) in record.resources {
            self.plugins.add_resource(&resource);
            if runs {
                self.plugins.adopt(uid, name, &resource, ids);
            }
        }
        for claim in record.claims.into_iter().filter(|_| runs) {
            self.dra.adopt(uid, claim);
        }
        Some(())
    }
}
