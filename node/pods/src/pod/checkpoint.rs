//! A pod's spec and last status in its directory: what an agent knows of it that starts while no master answers.
//!
//! It is not synced to disk. After a power cut nothing runs that it would be needed for, and a damaged one counts as none.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use k8s_openapi::api::core::v1::{Pod, PodStatus};

const FILE_NAME: &str = "pod.json";
const DRAFT_NAME: &str = "pod.json.part";

pub fn read(directory: &Path) -> Option<Pod> {
    serde_json::from_slice(&std::fs::read(directory.join(FILE_NAME)).ok()?).ok()
}

/// Writes one pod's checkpoint.
#[derive(Default)]
pub(super) struct Writer {
    /// The hash of the last content. Each status that the node reports comes back as an update that changes nothing here.
    written: Option<u64>,
}

impl Writer {
    pub fn write(&mut self, directory: &Path, pod: &Pod, status: &PodStatus) -> io::Result<()> {
        let mut pod = pod.clone();
        pod.metadata.managed_fields = None;
        pod.metadata.resource_version = None;
        pod.status = Some(with_claims(&pod, status));
        let text = serde_json::to_vec(&pod)?;
        let mut hasher = DefaultHasher::new();
        text.hash(&mut hasher);
        let (file, draft) = (directory.join(FILE_NAME), directory.join(DRAFT_NAME));
        if self.written == Some(hasher.finish()) && file.exists() {
            return Ok(());
        }
        let mut options = std::fs::File::options();
        // Its variables may hold passwords.
        options.write(true).create(true).truncate(true).mode(0o600);
        options.open(&draft)?.write_all(&text)?;
        std::fs::rename(draft, file)?;
        self.written = Some(hasher.finish());
        Ok(())
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_written_again_only_if_it_differs_or_is_missing() {
        let directory = tempfile::tempdir().unwrap();
        let (directory, mut writer) = (directory.path(), Writer::default());
        let mut writes = |pod: &Pod| {
            writer.write(directory, pod, &PodStatus::default()).unwrap();
            let is_written = read(directory).is_some();
            std::fs::write(directory.join(FILE_NAME), "").unwrap();
            is_written
        };
        let mut pod = Pod::default();
        assert!(writes(&pod));
        pod.metadata.resource_version = Some("2".into());
        assert!(!writes(&pod));
        pod.metadata.generation = Some(2);
        assert!(writes(&pod));
        std::fs::remove_file(directory.join(FILE_NAME)).unwrap();
        assert!(writes(&pod));
    }
}
