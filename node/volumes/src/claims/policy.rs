//! The settings that a CSIDriver object prescribes for the nodes on which its driver runs, and the defaults for a driver without such an
//! object. It does no I/O.

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::storage::v1::{CSIDriver, TokenRequest};
use node_core::spec;

use super::source::Source;
use crate::driver::{AccessMode, Context};

const EPHEMERAL: &str = "Ephemeral";
const PERSISTENT: &str = "Persistent";

/// The reason why a CSI driver cannot serve a volume in its lifecycle mode, inline or persistent. The messages are the same as the
/// kubelet's.
#[derive(Debug, thiserror::Error)]
pub(super) enum LifecycleError {
    #[error("volume mode \"Ephemeral\" not supported by driver {driver} (no CSIDriver object)")]
    NoDriverObject { driver: String },
    #[error("volume mode \"{mode}\" not supported by driver {driver} (only supports {modes:?})")]
    Unsupported { mode: &'static str, driver: String, modes: Vec<String> },
}

/// The policy for changing the ownership of a volume's files to the pod's `fsGroup`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum GroupPolicy {
    Always,
    Never,
    /// The volume's ownership is changed to the pod's `fsGroup` only if the volume is written by a single node and has a file system type.
    Guess,
}

/// The settings of a driver's CSIDriver object, with defaults.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Policy {
    /// Whether the driver's volumes must be attached to nodes.
    pub(super) attach: bool,
    /// Whether the driver wants each pod's volume to be published again periodically.
    pub(super) republish: bool,
    pub(super) tokens: Vec<TokenRequest>,
    /// Whether the driver gets service account tokens among the secrets, and not in the volume context.
    pub(super) tokens_in_secrets: bool,
    /// Whether the driver accepts a mount option with the volume's SELinux label.
    pub(super) selinux_mount: bool,
    pod_info: bool,
    group: GroupPolicy,
    /// The volume lifecycle modes that the driver supports. `None` means only persistent volumes.
    lifecycles: Option<Vec<String>>,
}

impl Policy {
    /// Builds the settings for attaching and mounting a volume from `driver`, its CSIDriver object, which need not exist. Drivers that are
    /// built into the agent have no CSIDriver object, and their volumes need no attaching.
    pub(super) fn new(driver: Option<&CSIDriver>, source: &Source) -> Policy {
        let spec = driver.map(|driver| driver.spec.clone());
        let known = spec.is_some();
        let is_outside = source.is_plugin && source.driver != crate::LOCAL;
        let spec = spec.unwrap_or_default();
        Policy {
            attach: is_outside && spec.attach_required != Some(false),
            republish: spec.requires_republish == Some(true),
            tokens: spec.token_requests.unwrap_or_default(),
            tokens_in_secrets: spec.service_account_token_in_secrets == Some(true),
            selinux_mount: spec.se_linux_mount == Some(true),
            pod_info: spec.pod_info_on_mount == Some(true),
            group: match spec.fs_group_policy.as_deref() {
                Some("File") => GroupPolicy::Always,
                Some("None") => GroupPolicy::Never,
                _ if is_outside => GroupPolicy::Guess,
                _ if source.is_remote => GroupPolicy::Never,
                _ => GroupPolicy::Always,
            },
            lifecycles: known.then(|| spec.volume_lifecycle_modes.unwrap_or_default()),
        }
    }

    /// Checks that the driver supports the volume's lifecycle mode: ephemeral if `is_ephemeral`, and persistent otherwise.
    pub(super) fn allows(&self, driver: &str, is_ephemeral: bool) -> Result<(), LifecycleError> {
        let driver = driver.to_owned();
        let modes = match &self.lifecycles {
            None if is_ephemeral => return Err(LifecycleError::NoDriverObject { driver }),
            Some(modes) if !modes.is_empty() => modes.clone(),
            _ => vec![PERSISTENT.to_owned()],
        };
        let mode = if is_ephemeral { EPHEMERAL } else { PERSISTENT };
        if modes.iter().any(|supported| supported == mode) {
            return Ok(());
        }
        Err(LifecycleError::Unsupported { mode, driver, modes })
    }

    /// Returns the pod's name, namespace, UID and similar entries for the CSI volume context. The result is empty unless the driver
    /// requests them with `podInfoOnMount`.
    pub(super) fn pod_info(&self, pod: &Pod, is_ephemeral: bool) -> Context {
        if !self.pod_info {
            return Context::new();
        }
        let account = pod.spec.as_ref();
        let account = account.and_then(|s| s.service_account_name.clone());
        [
            ("pod.name", spec::name(pod).to_string()),
            ("pod.namespace", spec::namespace(pod).to_string()),
            ("pod.uid", spec::uid(pod).to_string()),
            ("serviceAccount.name", account.unwrap_or_default()),
            ("ephemeral", is_ephemeral.to_string()),
        ]
        .map(|(key, value)| (format!("csi.storage.k8s.io/{key}"), value))
        .into()
    }

    /// Returns whether the agent changes the ownership of the volume's files to the pod's `fsGroup`.
    pub(super) fn applies_fs_group(&self, fs_type: &str, modes: &[AccessMode]) -> bool {
        let written_here = || {
            let one_node = [AccessMode::ReadWriteOnce, AccessMode::ReadWriteOncePod];
            modes.iter().any(|mode| one_node.contains(mode))
        };
        match self.group {
            GroupPolicy::Always => true,
            GroupPolicy::Never => false,
            GroupPolicy::Guess => !fs_type.is_empty() && written_here(),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn plugin() -> Source {
        Source { is_plugin: true, ..Source::default() }
    }

    fn policy(spec: Value) -> Policy {
        let driver = json!({"metadata": {"name": "d"}, "spec": spec});
        let driver: CSIDriver = serde_json::from_value(driver).expect("a driver");
        Policy::new(Some(&driver), &plugin())
    }

    #[test]
    fn fs_group_is_applied_according_to_the_policy_of_the_driver() {
        let (once, many) = ([AccessMode::ReadWriteOnce], [AccessMode::ReadWriteMany]);
        let check = |policy: &Policy, expect: [bool; 3]| {
            let found = [
                policy.applies_fs_group("ext4", &once),
                policy.applies_fs_group("", &once),
                policy.applies_fs_group("ext4", &many),
            ];
            assert_eq!(found, expect, "{policy:?}");
        };
        check(&Policy::new(None, &plugin()), [true, false, false]);
        check(&policy(json!({"fsGroupPolicy": "File"})), [true; 3]);
        check(&policy(json!({"fsGroupPolicy": "None"})), [false; 3]);
    }

    #[test]
    fn inline_volumes_need_a_driver_that_supports_ephemeral_volumes() {
        let check = |policy: Policy, expect: &str| {
            let found = policy.allows("d", true).err().map(|e| e.to_string()).unwrap_or_default();
            assert_eq!(found, expect);
        };
        let prefix = "volume mode \"Ephemeral\" not supported by driver d";
        check(Policy::new(None, &plugin()), &format!("{prefix} (no CSIDriver object)"));
        check(
            policy(json!({"volumeLifecycleModes": ["Persistent"]})),
            &format!("{prefix} (only supports [\"Persistent\"])"),
        );
        check(policy(json!({"volumeLifecycleModes": ["Persistent", "Ephemeral"]})), "");
    }

    #[test]
    fn persistent_volume_is_rejected_if_its_csi_driver_supports_only_ephemeral_inline_volumes() {
        assert!(Policy::new(None, &plugin()).allows("d", false).is_ok());
        assert!(policy(json!({})).allows("d", false).is_ok());
        let inline = policy(json!({"volumeLifecycleModes": ["Ephemeral"]}));
        assert_eq!(
            inline.allows("d", false).expect_err("rejected").to_string(),
            "volume mode \"Persistent\" not supported by driver d (only supports [\"Ephemeral\"])"
        );
    }

    #[test]
    fn without_a_csi_driver_object_only_volumes_of_csi_plugins_need_attaching() {
        assert!(Policy::new(None, &plugin()).attach && !Policy::new(None, &Source::default()).attach);
        assert!(!policy(json!({"attachRequired": false})).attach);
    }
}
