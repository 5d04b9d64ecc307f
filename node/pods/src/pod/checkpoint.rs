//! A pod's spec and last status in its directory: what an agent knows of it that starts while no master answers.
//!
//! It is not synced to disk. After a power cut nothing runs that it would be needed for, and a damaged one counts as none.

use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use k8s_openapi::api::core::v1::{Pod, PodStatus};

const FILE_NAME: &str = "pod.json";
const DRAFT_NAME: &str = "pod.json.part";

pub fn read(directory: &Path) -> Option<Pod> {
    serde_json::from_slice(&std::fs::read(directory.join(FILE_NAME)).ok()?).ok()
}

pub(super) fn write(directory: &Path, pod: &Pod, status: &PodStatus) -> io::Result<()> {
    let mut pod = pod.clone();
    pod.metadata.managed_fields = None;
    pod.status = Some(with_claims(&pod, status));
    let draft = directory.join(DRAFT_NAME);
    let mut options = std::fs::File::options();
    // Its variables may hold passwords.
    options.write(true).create(true).truncate(true).mode(0o600);
    let text = serde_json::to_vec(&pod)?;
    options.open(&draft)?.write_all(&text)?;
    std::fs::rename(draft, directory.join(FILE_NAME))
}

/// The worker's status with the claims that the control plane has written into the pod's.
pub(crate) fn with_claims(pod: &Pod, status: &PodStatus) -> PodStatus {
    let theirs = pod.status.as_ref();
    PodStatus {
        resource_claim_statuses: theirs.and_then(|s| s.resource_claim_statuses.clone()),
        extended_resource_claim_status: theirs
            .and_then(|s| s.extended_resource_claim_status.clone()),
        ..status.clone()
    }
}
