//! The SELinux label with which a pod's volume can be mounted as a whole, so that no file has to be labelled.
//!
//! Upstream: `pkg/volume/util/selinux.go`.

use k8s_openapi::api::core::v1::Pod;
use node_core::selinux::container_contexts;
use node_core::spec;

/// Returns the SELinux label for the pod's files, or `None` if the kernel has no SELinux, the pod requests no label, or its containers'
/// labels differ.
pub(super) fn label(pod: &Pod) -> Option<String> {
    file_label(pod, &container_contexts()?)
}

/// Computes the SELinux label for a pod's files. `contexts` is the host's file of container contexts, with a line `file =
/// "USER:ROLE:TYPE:LEVEL"`.
fn file_label(pod: &Pod, contexts: &str) -> Option<String> {
    let options = spec::security_context(pod)?.se_linux_options.as_ref()?;
    let mut containers = spec::every_container(pod);
    let differs = containers.any(|container| {
        let own = container.security_context.as_ref();
        let own = own.and_then(|context| context.se_linux_options.as_ref());
        own.is_some_and(|own| own != options)
    });
    let mut lines = contexts.lines().filter_map(|line| line.split_once('='));
    let (_, usual) = lines.find(|(key, _)| key.trim() == "file")?;
    let usual = usual.trim().trim_matches('"');
    let [user, role, type_, level] = usual.splitn(4, ':').collect::<Vec<_>>().try_into().ok()?;
    let user = options.user.as_deref().unwrap_or(user);
    let level = options.level.as_deref().unwrap_or(level);
    (!differs).then(|| format!("{user}:{role}:{type_}:{level}"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn files_of_a_pod_get_its_selinux_level() {
        let contexts = "process = \"system_u:system_r:container_t:s0\"\nfile = \"system_u:object_r:container_file_t:s0\"\n";
        let check = |pod: Value, container: Value, expect: Option<&str>| {
            let spec = json!({"securityContext": pod, "containers": [{"name": "c", "securityContext": container}]});
            let pod = serde_json::from_value(json!({"spec": spec})).expect("a pod");
            assert_eq!(file_label(&pod, contexts).as_deref(), expect);
        };
        let level = |level: &str| json!({"seLinuxOptions": {"level": level}});
        check(json!({}), json!({}), None);
        let expect = Some("system_u:object_r:container_file_t:s0:c1,c2");
        check(level("s0:c1,c2"), json!({}), expect);
        check(level("s0:c1,c2"), level("s0:c1,c2"), expect);
        check(level("s0:c1,c2"), level("s0:c3"), None);
    }
}
