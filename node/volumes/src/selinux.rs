//! Determines the SELinux label with which a pod's volume is mounted as a whole, so that the runtime need not relabel its files. It does no
//! I/O.
//!
//! Upstream: `pkg/volume/util/selinux.go`.

use std::collections::BTreeSet;

use features::{Features, Gate};
use k8s_openapi::api::core::v1::{Pod, SELinuxOptions};
use node_core::spec;

use crate::driver::AccessMode;

/// The error that the containers of a pod need different SELinux labels on the same volume. The message is the same as the kubelet's.
#[derive(Debug, thiserror::Error)]
#[error("multiple SELinux labels found: {}", .0.join(","))]
pub(super) struct MultipleLabels(Vec<String>);

/// Returns the SELinux label with which to mount a PersistentVolume whose driver supports SELinux mount options. Returns an empty string if
/// the container runtime relabels the volume's files instead.
///
/// `volume` is the volume's name in the pod. `contexts` is the host's file of SELinux contexts for containers.
pub(super) fn mount_label(
    pod: &Pod,
    volume: &str,
    modes: &[AccessMode],
    contexts: &str,
    features: Features,
) -> Result<String, MultipleLabels> {
    let of_pod = spec::security_context(pod);
    let policy = of_pod.and_then(|context| context.se_linux_change_policy.as_deref());
    let is_supported = features.enabled(Gate::SELinuxMount) || matches!(modes, [AccessMode::ReadWriteOncePod]);
    if !is_supported || policy == Some("Recursive") {
        return Ok(String::new());
    }
    let inherited = of_pod.and_then(|context| context.se_linux_options.as_ref());
    let mut labels = BTreeSet::new();
    for container in spec::every_container(pod) {
        let mut mounts = container.volume_mounts.iter().flatten();
        let own = container.security_context.as_ref();
        let own = own.and_then(|context| context.se_linux_options.as_ref());
        if mounts.any(|mount| mount.name == volume)
            && let Some(options) = own.or(inherited)
        {
            labels.insert(file_label(options, contexts).unwrap_or_default());
        }
    }
    if labels.len() > 1 {
        return Err(MultipleLabels(labels.into_iter().collect()));
    }
    Ok(labels.pop_first().unwrap_or_default())
}

/// Returns the SELinux label for a container's files, or `None` if `options` has no level, so that the runtime chooses one. `contexts` is
/// text with a line `file = "USER:ROLE:TYPE:LEVEL"`, which gives the defaults.
fn file_label(options: &SELinuxOptions, contexts: &str) -> Option<String> {
    let level = options.level.as_deref().filter(|level| !level.is_empty())?;
    let mut lines = contexts.lines().filter_map(|line| line.split_once('='));
    let (_, default) = lines.find(|(key, _)| key.trim() == "file")?;
    let mut parts = default.trim().trim_matches('"').split(':');
    let (default_user, role, type_) = (parts.next()?, parts.next()?, parts.next()?);
    let user = options.user.as_deref().filter(|user| !user.is_empty());
    let user = user.unwrap_or(default_user);
    Some(format!("{user}:{role}:{type_}:{level}"))
}

#[cfg(test)]
mod tests {
    use features::KubernetesVersion;
    use serde_json::{Value, json};

    use super::*;

    const CONTEXTS: &str = "process = \"u:system_r:container_t:s0\"\nfile = \"u:r:t:s0\"\n";

    fn level(level: &str) -> Value {
        json!({"seLinuxOptions": {"level": level}})
    }

    /// Returns the mount label, or the error message, for a test pod. The pod has a container that mounts the volume for each security
    /// context in `containers`, and one container that does not mount it.
    fn decide(of_pod: &Value, containers: &[Value], mode: AccessMode, gate: bool) -> String {
        let mounts = json!([{"name": "data", "mountPath": "/data"}]);
        let mut all = vec![json!({"name": "other", "securityContext": level("s0:c9")})];
        for context in containers {
            all.push(json!({"name": "c", "securityContext": context, "volumeMounts": mounts}));
        }
        let pod = json!({"spec": {"securityContext": of_pod, "containers": all}});
        let pod: Pod = serde_json::from_value(pod).expect("a pod");
        let features = Features::of(KubernetesVersion::V1_37).with(Gate::SELinuxMount, gate);
        let label = mount_label(&pod, "data", &[mode], CONTEXTS, features);
        label.unwrap_or_else(|error| error.to_string())
    }

    #[test]
    fn selinux_label_of_a_volume_comes_from_the_containers_that_mount_it() {
        let none = || json!({});
        let user = json!({"seLinuxOptions": {"user": "v", "type": "spc_t", "level": "s0"}});
        let no_level = json!({"seLinuxOptions": {"type": "spc_t"}});
        let multiple = "multiple SELinux labels found: u:r:t:s0:c1,u:r:t:s0:c2";
        for (of_pod, containers, expect) in [
            (none(), vec![none()], ""),
            (no_level, vec![none()], ""),
            (level("s0:c1"), vec![], ""),
            (level("s0:c1,c2"), vec![none()], "u:r:t:s0:c1,c2"),
            (level("s0:c1"), vec![level("s0:c2")], "u:r:t:s0:c2"),
            (level("s0:c1"), vec![none(), level("s0:c1")], "u:r:t:s0:c1"),
            (none(), vec![none(), level("s0:c1")], "u:r:t:s0:c1"),
            (user, vec![none()], "v:r:t:s0"),
            (level("s0:c1"), vec![none(), level("s0:c2")], multiple),
        ] {
            let found = decide(&of_pod, &containers, AccessMode::ReadWriteOnce, true);
            assert_eq!(found, expect, "{of_pod} {containers:?}");
        }
    }

    #[test]
    fn selinux_mount_label_depends_on_change_policy_access_mode_and_feature_gate() {
        for (policy, mode, gate, expect) in [
            (None, AccessMode::ReadWriteMany, true, "u:r:t:s0"),
            (None, AccessMode::ReadWriteOnce, false, ""),
            (None, AccessMode::ReadWriteOncePod, false, "u:r:t:s0"),
            (Some("MountOption"), AccessMode::ReadWriteOnce, true, "u:r:t:s0"),
            (Some("Recursive"), AccessMode::ReadWriteOnce, true, ""),
            (Some("Recursive"), AccessMode::ReadWriteOncePod, false, ""),
        ] {
            let of_pod = json!({"seLinuxChangePolicy": policy});
            let found = decide(&of_pod, &[level("s0")], mode, gate);
            assert_eq!(found, expect, "{policy:?} {mode:?} {gate}");
        }
    }
}
