//! Accessors of a pod's spec that several modules share. They do no I/O.

pub mod ephemeral;

use std::borrow::Cow;

pub use corev1_helpers::{is_pod_phase_terminal, is_pod_terminal as has_ended, is_sidecar};
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::core::v1::Pod;
use sha2::{Digest, Sha256};

/// The lowest priority of system-critical pods.
pub const SYSTEM_PRIORITY: i32 = 2_000_000_000;
/// The key prefix of the AppArmor annotation, which predates the field `securityContext.appArmorProfile`. The container's name completes
/// the key.
const APP_ARMOR_ANNOTATION: &str = "container.apparmor.security.beta.kubernetes.io/";

/// The annotation that says where a pod comes from: `file` for a static pod.
pub const CONFIG_SOURCE: &str = "kubernetes.io/config.source";
/// The annotation on a mirror pod that holds the uid of its static pod.
pub const CONFIG_MIRROR: &str = "kubernetes.io/config.mirror";

/// A pod's name as messages show it: `name_namespace(uid)`.
pub fn format_pod(pod: &Pod) -> String {
    format!("{}_{}({})", name(pod), namespace(pod), uid(pod))
}

pub fn name(pod: &Pod) -> &str {
    pod.metadata.name.as_deref().unwrap_or_default()
}

pub fn namespace(pod: &Pod) -> &str {
    pod.metadata.namespace.as_deref().unwrap_or_default()
}

pub fn uid(pod: &Pod) -> &str {
    pod.metadata.uid.as_deref().unwrap_or_default()
}

/// Returns `namespace/name`, which stays the same when a static pod is replaced and which a static pod shares with its mirror pod.
pub fn full_name(pod: &Pod) -> String {
    format!("{}/{}", namespace(pod), name(pod))
}

pub fn annotation<'a>(pod: &'a Pod, key: &str) -> Option<&'a str> {
    Some(pod.metadata.annotations.as_ref()?.get(key)?.as_str())
}

/// Returns whether the pod is a static pod from a file. The config source annotation alone does not prove that, because anybody can put it
/// on a pod in the API. So the pod must also lack a resourceVersion, which every pod from the API has.
pub fn is_static(pod: &Pod) -> bool {
    pod.metadata.resource_version.is_none() && annotation(pod, CONFIG_SOURCE) == Some("file")
}

pub fn is_mirror(pod: &Pod) -> bool {
    annotation(pod, CONFIG_MIRROR).is_some()
}

pub fn is_mirror_of(mirror: &Pod, pod: &Pod) -> bool {
    annotation(mirror, CONFIG_MIRROR) == Some(uid(pod))
}

pub fn containers(pod: &Pod) -> &[core::Container] {
    pod.spec.as_ref().map(|s| s.containers.as_slice()).unwrap_or_default()
}

pub fn init_containers(pod: &Pod) -> &[core::Container] {
    pod.spec.as_ref().and_then(|s| s.init_containers.as_deref()).unwrap_or_default()
}

/// Returns the pod's init containers, followed by its regular containers.
pub fn all_containers(pod: &Pod) -> impl Iterator<Item = &core::Container> {
    init_containers(pod).iter().chain(containers(pod))
}

/// Returns the init or regular container with this name. Only these kinds can have probes and hooks.
pub fn container<'a>(pod: &'a Pod, name: &str) -> Option<&'a core::Container> {
    all_containers(pod).find(|c| c.name == name)
}

/// Returns the init, regular or ephemeral container with this name.
pub fn any_container<'a>(pod: &'a Pod, name: &str) -> Option<Cow<'a, core::Container>> {
    let first = container(pod, name).map(Cow::Borrowed);
    first.or_else(|| ephemeral::container(pod, name).map(Cow::Owned))
}

/// Returns the pod's init and regular containers, followed by its ephemeral containers.
pub fn every_container(pod: &Pod) -> impl Iterator<Item = Cow<'_, core::Container>> {
    let later = ephemeral::containers(pod).into_iter().map(Cow::Owned);
    all_containers(pod).map(Cow::Borrowed).chain(later)
}

pub fn volumes(pod: &Pod) -> &[core::Volume] {
    pod.spec.as_ref().and_then(|s| s.volumes.as_deref()).unwrap_or_default()
}

pub fn restart_policy(pod: &Pod) -> &str {
    pod.spec.as_ref().and_then(|s| s.restart_policy.as_deref()).unwrap_or("Always")
}

pub fn host_network(pod: &Pod) -> bool {
    pod.spec.as_ref().and_then(|s| s.host_network).unwrap_or(false)
}

/// Returns the pod-level security context, which applies to all containers.
pub fn security_context(pod: &Pod) -> Option<&core::PodSecurityContext> {
    pod.spec.as_ref().and_then(|s| s.security_context.as_ref())
}

/// Returns a container's AppArmor profile. It is taken from the container's security context, or else from the pod's legacy AppArmor
/// annotation for that container, or else from the pod's security context.
pub fn app_armor_profile(pod: &Pod, container: &core::Container) -> Option<core::AppArmorProfile> {
    let own = container.security_context.as_ref();
    let own = own.and_then(|c| c.app_armor_profile.clone());
    let annotated = || {
        let key = format!("{APP_ARMOR_ANNOTATION}{}", container.name);
        let (type_, name) = match pod.metadata.annotations.as_ref()?.get(&key)?.as_str() {
            "runtime/default" => ("RuntimeDefault", None),
            "unconfined" => ("Unconfined", None),
            other => ("Localhost", Some(other.strip_prefix("localhost/")?.to_string())),
        };
        Some(core::AppArmorProfile { type_: type_.into(), localhost_profile: name })
    };
    let of_pod = || security_context(pod)?.app_armor_profile.clone();
    own.or_else(annotated).or_else(of_pod)
}

/// Returns whether the pod is critical: a static pod, or a pod with a system-critical priority.
pub fn is_critical(pod: &Pod) -> bool {
    let priority = pod.spec.as_ref().and_then(|s| s.priority);
    is_static(pod) || priority.is_some_and(|p| p >= SYSTEM_PRIORITY)
}

/// Returns whether the pod runs in its own user namespace.
pub fn uses_user_namespace(pod: &Pod) -> bool {
    pod.spec.as_ref().and_then(|s| s.host_users) == Some(false)
}

/// The action of the container's first restart rule (KEP-5307) that matches `exit_code`.
pub fn restart_rule(container: &core::Container, exit_code: i32) -> Option<&str> {
    let mut rules = container.restart_policy_rules.iter().flatten();
    rules.find_map(|rule| {
        let codes = rule.exit_codes.as_ref()?;
        let listed = codes.values.iter().flatten().any(|v| *v == exit_code);
        (listed != (codes.operator == "NotIn")).then_some(rule.action.as_str())
    })
}

/// Returns whether the container restarts after `exit_code`, according to its restart rules, its restart policy or the pod's.
pub fn restarts_after(pod: &Pod, container: &core::Container, exit_code: i32) -> bool {
    let policy = container.restart_policy.as_deref();
    restart_rule(container, exit_code).is_some()
        || match policy.unwrap_or(restart_policy(pod)) {
            "Never" => false,
            "OnFailure" => exit_code != 0,
            _ => true,
        }
}

/// Whether a container that is killed for a failed probe starts again. Its exit code does not matter.
pub fn restarts_when_unhealthy(pod: &Pod, container: &core::Container) -> bool {
    let policy = container.restart_policy.as_deref();
    policy.unwrap_or(restart_policy(pod)) != "Never"
}

/// Returns the pod's grace period in seconds: its `deletionGracePeriodSeconds` if set, or else its `terminationGracePeriodSeconds`, or else
/// 30.
pub fn grace_period_seconds(pod: &Pod) -> i64 {
    pod.metadata
        .deletion_grace_period_seconds
        .or_else(|| pod.spec.as_ref().and_then(|s| s.termination_grace_period_seconds))
        .unwrap_or(30)
        .max(0)
}

/// A hash over those fields of a container whose change restarts it: name and image, the only ones that may change in place.
pub fn hash(container: &core::Container) -> String {
    let mut sha = Sha256::new();
    sha.update(container.name.as_bytes());
    sha.update([0]);
    sha.update(container.image.as_deref().unwrap_or_default().as_bytes());
    hex::encode(&sha.finalize()[..4])
}

/// Returns the pod's `emptyDir` volumes in memory, each with its name.
pub fn memory_volumes(pod: &Pod) -> impl Iterator<Item = (&str, &core::EmptyDirVolumeSource)> {
    let all = volumes(pod).iter().filter_map(|volume| Some((volume.name.as_str(), volume.empty_dir.as_ref()?)));
    all.filter(|(_, source)| source.medium.as_deref() == Some("Memory"))
}

/// The name of the claim behind a volume of a pod, if there is one.
pub fn claim_name(pod: &Pod, volume: &core::Volume) -> Option<String> {
    let named = volume.persistent_volume_claim.as_ref();
    let made = volume.ephemeral.as_ref();
    named.map(|source| source.claim_name.clone()).or_else(|| made.map(|_| format!("{}-{}", name(pod), volume.name)))
}

/// Returns the `runAsUser` of the container, or else that of the pod.
pub fn run_as_user(pod: &Pod, container: &core::Container) -> Option<i64> {
    let own = container.security_context.as_ref().and_then(|c| c.run_as_user);
    own.or_else(|| security_context(pod)?.run_as_user)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_restart_rules_take_precedence_over_restart_policies() {
        let pod: Pod = serde_json::from_value(serde_json::json!({"spec": {"restartPolicy": "Never", "containers": [
            {"name": "a", "restartPolicyRules": [{"action": "Restart", "exitCodes": {"operator": "In", "values": [42]}}]},
            {"name": "b", "restartPolicy": "OnFailure"}]}}))
        .expect("a pod");
        let check = |i: usize, code| restarts_after(&pod, &containers(&pod)[i], code);
        assert_eq!([check(0, 42), check(0, 1), check(1, 1), check(1, 0)], [true, false, true, false]);
    }
}
