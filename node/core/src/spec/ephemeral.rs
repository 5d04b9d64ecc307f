//! Converts a pod's ephemeral containers to regular `Container` values. It does no I/O.

use k8s_openapi::api::core::v1::{Container, EphemeralContainer, Pod};

fn ephemeral_containers(pod: &Pod) -> &[EphemeralContainer] {
    pod.spec.as_ref().and_then(|s| s.ephemeral_containers.as_deref()).unwrap_or_default()
}

/// Returns the pod's ephemeral containers as regular `Container` values.
pub fn containers(pod: &Pod) -> Vec<Container> {
    ephemeral_containers(pod).iter().map(as_container).collect()
}

/// Returns the ephemeral container with this name as a regular `Container`.
pub(super) fn container(pod: &Pod, name: &str) -> Option<Container> {
    let found = ephemeral_containers(pod).iter().find(|c| c.name == name);
    found.map(as_container)
}

/// Returns the name of the target container, whose processes the ephemeral container `name` can see.
pub fn target<'a>(pod: &'a Pod, name: &str) -> Option<&'a str> {
    let found = ephemeral_containers(pod).iter().find(|c| c.name == name)?;
    let target = found.target_container_name.as_deref();
    target.filter(|t| !t.is_empty())
}

/// Converts an ephemeral container to a regular `Container`, copying every field except `targetContainerName`. Fields that the API rejects
/// on ephemeral containers (ports, probes, hooks, resources) are unset.
fn as_container(container_spec: &EphemeralContainer) -> Container {
    let own = container_spec.clone();
    Container {
        args: own.args,
        command: own.command,
        env: own.env,
        env_from: own.env_from,
        image: own.image,
        image_pull_policy: own.image_pull_policy,
        name: own.name,
        security_context: own.security_context,
        stdin: own.stdin,
        stdin_once: own.stdin_once,
        termination_message_path: own.termination_message_path,
        termination_message_policy: own.termination_message_policy,
        tty: own.tty,
        volume_devices: own.volume_devices,
        volume_mounts: own.volume_mounts,
        working_dir: own.working_dir,
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Ensures that a field which a later API version adds to ephemeral containers is not forgotten in the conversion.
    #[test]
    fn ephemeral_container_conversion_keeps_every_field() {
        let container_spec = json!({"name": "e", "args": ["a"], "command": ["c"], "image": "i", "imagePullPolicy": "Never",
            "env": [{"name": "A", "value": "1"}], "envFrom": [{"prefix": "p"}], "securityContext": {"privileged": true},
            "stdin": true, "stdinOnce": true, "terminationMessagePath": "/m", "terminationMessagePolicy": "File", "tty": true,
            "volumeDevices": [{"name": "d", "devicePath": "/d"}], "volumeMounts": [{"name": "v", "mountPath": "/v"}],
            "workingDir": "/w"});
        let mut with_target = container_spec.clone();
        with_target["targetContainerName"] = "a".into();
        let pod: Pod = serde_json::from_value(
            json!({"spec": {"containers": [{"name": "a"}], "ephemeralContainers": [with_target]}}),
        )
        .expect("a pod");
        assert_eq!(target(&pod, "e"), Some("a"));
        assert_eq!(serde_json::to_value(&containers(&pod)[0]).expect("json"), container_spec);
    }
}
