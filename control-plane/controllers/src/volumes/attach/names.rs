//! Describes attachable volumes, and builds the names of volumes and of VolumeAttachments in the same way as upstream. It does no I/O.

use k8s_openapi::api::core::v1::PersistentVolume;
use sha2::{Digest, Sha256};

/// The prefix of a CSI volume's unique name, `kubernetes.io/csi/DRIVER^HANDLE`. A node's status lists volumes under that name.
const CSI: &str = "kubernetes.io/csi/";
/// The prefix of the names that are generated for VolumeAttachments. A SHA-256 digest follows it.
const ATTACHMENT: &str = "csi-";

/// A volume that its driver can attach to nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Attachable {
    /// The PersistentVolume's name.
    pub(super) volume: String,
    pub(super) driver: String,
    pub(super) handle: String,
    /// Whether the volume may be attached to only one node at a time.
    pub(super) is_exclusive: bool,
}

impl Attachable {
    /// Describes a PersistentVolume as attachable. Returns `None` for a volume without a CSI driver.
    pub(super) fn of(volume: &PersistentVolume) -> Option<Self> {
        let spec = volume.spec.as_ref()?;
        let source = spec.csi.as_ref()?;
        let modes = spec.access_modes.as_deref().unwrap_or_default();
        let is_shared = |mode: &String| mode == "ReadWriteMany" || mode == "ReadOnlyMany";
        Some(Self {
            volume: volume.metadata.name.clone().unwrap_or_default(),
            driver: source.driver.clone(),
            handle: source.volume_handle.clone(),
            is_exclusive: !modes.is_empty() && !modes.iter().any(is_shared),
        })
    }

    /// Returns the unique name under which a node's status lists the volume.
    pub(super) fn unique_name(&self) -> String {
        format!("{CSI}{}^{}", self.driver, self.handle)
    }

    /// Returns the name of the VolumeAttachment of this volume to `node`.
    pub(super) fn attachment(&self, node: &str) -> String {
        attachment(&self.driver, &self.handle, node)
    }
}

fn attachment(driver: &str, handle: &str, node: &str) -> String {
    let digest = Sha256::new().chain_update(handle).chain_update(driver).chain_update(node);
    format!("{ATTACHMENT}{}", hex::encode(digest.finalize()))
}

/// Returns the name of the VolumeAttachment for a volume that the node's status lists as `unique_name`, or `None` if the volume has no CSI
/// driver.
pub(super) fn attachment_of(unique_name: &str, node: &str) -> Option<String> {
    let (driver, handle) = unique_name.strip_prefix(CSI)?.split_once('^')?;
    Some(attachment(driver, handle, node))
}

/// Returns whether a VolumeAttachment's name has the form that this controller generates. Attachments with other names belong to users.
pub(super) fn is_attachment(name: &str) -> bool {
    name.strip_prefix(ATTACHMENT)
        .is_some_and(|digest| digest.len() == 64 && digest.bytes().all(|b| b.is_ascii_hexdigit()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn volume(modes: Value) -> PersistentVolume {
        let spec = json!({"csi": {"driver": "d.example", "volumeHandle": "h^1"}, "accessModes": modes});
        serde_json::from_value(json!({"metadata": {"name": "v"}, "spec": spec})).expect("a volume")
    }

    #[test]
    fn unique_volume_names_and_attachment_names_match_upstream() {
        let volume = Attachable::of(&volume(json!([]))).expect("it has a driver");
        assert_eq!(volume.unique_name(), "kubernetes.io/csi/d.example^h^1");
        let name = volume.attachment("n1");
        // printf 'h^1d.examplen1' | sha256sum
        assert_eq!(name, "csi-dfe5a1e007e26daffd744120cebe7b08761dabc46d7fcc114ce805324c699b24");
        assert_eq!(attachment_of(&volume.unique_name(), "n1"), Some(name.clone()));
        assert!(is_attachment(&name) && !is_attachment("csi-own") && !is_attachment("va-1"));
        assert_eq!(attachment_of("kubernetes.io/iscsi/1:2:0", "n1"), None);
    }

    #[test]
    fn a_volume_is_exclusive_to_one_node_unless_an_access_mode_allows_many() {
        let check = |modes: Value, expect: bool| {
            let found = Attachable::of(&volume(modes.clone())).expect("it has a driver");
            assert_eq!(found.is_exclusive, expect, "{modes}");
        };
        check(json!(["ReadWriteOnce"]), true);
        check(json!(["ReadWriteOncePod"]), true);
        check(json!(["ReadWriteOnce", "ReadOnlyMany"]), false);
        check(json!(["ReadWriteMany"]), false);
        check(json!([]), false);
    }
}
