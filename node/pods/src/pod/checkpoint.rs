//! A checkpoint of a pod's spec and last status in its directory, for an agent that starts while no master responds.
//!
//! It is not synced to disk, since after a power cut nothing runs that would need it. A damaged checkpoint is treated as missing.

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
    pod.metadata.resource_version = None;
    pod.status = Some(with_claims(&pod, status));
    let text = serde_json::to_vec(&pod)?;
    let (file, draft) = (directory.join(FILE_NAME), directory.join(DRAFT_NAME));
    // Each status that the node reports comes back as an update that changes nothing here.
    if std::fs::read(&file).is_ok_and(|written| written == text) {
        return Ok(());
    }
    let mut options = std::fs::File::options();
    // Its variables may hold passwords.
    options.write(true).create(true).truncate(true).mode(0o600);
    options.open(&draft)?.write_all(&text)?;
    std::fs::rename(draft, file)
}

/// Returns a copy of `status`, which the pod worker has computed, with the resource claim statuses that the control plane has written to
/// `pod`.
pub(crate) fn with_claims(pod: &Pod, status: &PodStatus) -> PodStatus {
    let theirs = pod.status.as_ref();
    PodStatus {
        resource_claim_statuses: theirs.and_then(|s| s.resource_claim_statuses.clone()),
        extended_resource_claim_status: theirs.and_then(|s| s.extended_resource_claim_status.clone()),
        ..status.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn pod_checkpoint_is_rewritten_only_if_it_differs_or_is_missing() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join(FILE_NAME);
        let inode = || file.metadata().ok().map(|metadata| metadata.ino());
        let writes = |pod: &Pod| {
            let before = inode();
            write(directory.path(), pod, &PodStatus::default()).unwrap();
            assert!(read(directory.path()).is_some());
            inode() != before
        };
        let mut pod = Pod::default();
        assert!(writes(&pod));
        pod.metadata.resource_version = Some("2".into());
        assert!(!writes(&pod));
        pod.metadata.generation = Some(2);
        assert!(writes(&pod));
        std::fs::write(&file, "damaged").unwrap();
        assert!(writes(&pod));
        std::fs::remove_file(&file).unwrap();
        assert!(writes(&pod));
    }
}
