//! Translates a container's spec into its CRI configuration. It does no I/O: the environment, mounts and image are passed in.
//!
//! Upstream: `pkg/kubelet/kuberuntime/kuberuntime_container.go`.

use k8s_cri::v1 as cri;
use k8s_openapi::api::core::v1::{AppArmorProfile, Container, Pod, PodSecurityContext, SecurityContext};
use node_core::{labels, spec};
use node_resources::devices::RunOptions;
use node_runtime::logs::log_path;

use crate::kuberuntime::container_resources::{Kernel, linux_resources};
use crate::kuberuntime::expand::expand;
use crate::kuberuntime::sandbox_config;

/// The directory of `Localhost` seccomp profiles, the same as the kubelet's.
const SECCOMP_ROOT: &str = "/var/lib/kubelet/seccomp";
/// The default path at which a container may write its termination message.
const DEFAULT_TERMINATION_MESSAGE_PATH: &str = "/dev/termination-log";

/// The data that is needed to build a container's CRI configuration, in addition to the container's spec.
#[derive(Debug, Clone, Default)]
pub struct Inputs {
    /// The image's id on this node.
    pub(crate) image_ref: String,
    /// The container's environment variables as names and values, in order.
    pub(crate) environment: Vec<(String, String)>,
    pub mounts: Vec<cri::Mount>,
    pub devices: Vec<cri::Device>,
    /// The container settings that device plugins and DRA drivers add.
    pub(crate) run_options: RunOptions,
    /// The supplemental groups that the container's volumes need.
    pub groups: Vec<i64>,
    /// The id of the target container, whose PID namespace this container shares.
    pub(crate) target_id: Option<String>,
    /// The number of times that the container was started before.
    pub(crate) restart_count: u32,
    /// The user id in the image's configuration.
    pub(crate) image_uid: Option<i64>,
    pub(crate) image_username: String,
    /// The pod's user namespace.
    pub(crate) users: cri::UserNamespace,
    pub kernel: Kernel,
    /// The paths that this machine masks in containers besides the default ones.
    pub(crate) masked_paths: Vec<String>,
    /// Whether a container that specifies no seccomp profile gets the profile `RuntimeDefault`.
    pub(crate) seccomp_default: bool,
}

/// Where the container writes its termination message.
pub(crate) fn termination_message_path(container: &Container) -> &str {
    container.termination_message_path.as_deref().filter(|p| !p.is_empty()).unwrap_or(DEFAULT_TERMINATION_MESSAGE_PATH)
}

/// The error for a container with `runAsNonRoot` that would or might run as root. Its message is the kubelet's.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{violation} (pod: \"{pod}\", container: {container})")]
pub struct NonRootError {
    violation: NonRootViolation,
    pod: String,
    container: String,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum NonRootViolation {
    #[error("container's runAsUser breaks non-root policy")]
    RunAsUser,
    #[error("container has runAsNonRoot and image will run as root")]
    RootImage,
    /// The user id is out of range; 4294967296, for example, would wrap around to root.
    #[error("container has runAsNonRoot and image has an invalid user id ({0})")]
    InvalidUser(i64),
    #[error("container has runAsNonRoot and image has non-numeric user ({0}), cannot verify user is non-root")]
    NonNumericUser(String),
}

/// Builds the CRI configuration of a container.
pub(crate) fn container_config(
    pod: &Pod,
    container: &Container,
    mut inputs: Inputs,
) -> Result<cri::ContainerConfig, NonRootError> {
    check_non_root(pod, container, &inputs)?;
    inputs.run_options.add_environment(&mut inputs.environment);
    let lookup = |name: &str| inputs.environment.iter().rev().find(|(n, _)| n == name).map(|(_, v)| v.clone());
    let expanded = |list: &Option<Vec<String>>| list.iter().flatten().map(|a| expand(a, lookup)).collect();
    let mut config = cri::ContainerConfig {
        metadata: Some(cri::ContainerMetadata { name: container.name.clone(), attempt: inputs.restart_count }),
        image: Some(cri::ImageSpec {
            image: inputs.image_ref.clone(),
            user_specified_image: container.image.clone().unwrap_or_default(),
            ..Default::default()
        }),
        command: expanded(&container.command),
        args: expanded(&container.args),
        working_dir: container.working_dir.clone().unwrap_or_default(),
        labels: container_labels(pod, container),
        annotations: annotations(pod, container, inputs.restart_count),
        log_path: log_path(&container.name, inputs.restart_count),
        stdin: container.stdin.unwrap_or(false),
        stdin_once: container.stdin_once.unwrap_or(false),
        tty: container.tty.unwrap_or(false),
        linux: Some(cri::LinuxContainerConfig {
            resources: Some(linux_resources(pod, container, &inputs.kernel)),
            security_context: Some(security_context(pod, container, &inputs)),
        }),
        envs: inputs.environment.into_iter().map(|(key, value)| cri::KeyValue { key, value }).collect(),
        mounts: inputs.mounts,
        devices: inputs.devices,
        ..Default::default()
    };
    inputs.run_options.apply(&mut config);
    Ok(config)
}

fn pod_context(pod: &Pod) -> PodSecurityContext {
    spec::security_context(pod).cloned().unwrap_or_default()
}

fn own_context(container: &Container) -> SecurityContext {
    container.security_context.clone().unwrap_or_default()
}

fn check_non_root(pod: &Pod, container: &Container, inputs: &Inputs) -> Result<(), NonRootError> {
    let required = own_context(container).run_as_non_root.or(pod_context(pod).run_as_non_root);
    if required != Some(true) {
        return Ok(());
    }
    let violation = match (spec::run_as_user(pod, container), inputs.image_uid) {
        (Some(0), _) => NonRootViolation::RunAsUser,
        (None, None) if !inputs.image_username.is_empty() => {
            NonRootViolation::NonNumericUser(inputs.image_username.clone())
        }
        (None, None | Some(0)) => NonRootViolation::RootImage,
        (None, Some(uid)) if !(1..=i64::from(i32::MAX)).contains(&uid) => NonRootViolation::InvalidUser(uid),
        (Some(_), _) | (None, Some(_)) => return Ok(()),
    };
    Err(NonRootError { violation, pod: spec::format_pod(pod), container: container.name.clone() })
}

fn container_labels(pod: &Pod, container: &Container) -> std::collections::HashMap<String, String> {
    [
        (labels::POD_NAME, spec::name(pod)),
        (labels::POD_NAMESPACE, spec::namespace(pod)),
        (labels::POD_UID, spec::uid(pod)),
        (labels::CONTAINER_NAME, &container.name),
    ]
    .into_iter()
    .map(|(k, v)| (k.to_string(), v.to_string()))
    .collect()
}

fn annotations(pod: &Pod, container: &Container, restart_count: u32) -> std::collections::HashMap<String, String> {
    let mut map: std::collections::HashMap<String, String> = [
        (labels::CONTAINER_HASH, spec::hash(container)),
        (labels::RESTART_COUNT, restart_count.to_string()),
        (labels::TERMINATION_MESSAGE_PATH, termination_message_path(container).to_string()),
        (
            labels::TERMINATION_MESSAGE_POLICY,
            container.termination_message_policy.clone().unwrap_or_else(|| "File".into()),
        ),
    ]
    .into_iter()
    .map(|(k, v)| (k.to_string(), v))
    .collect();
    let mut add = |key: &str, value: Option<String>| {
        if let Some(value) = value {
            map.insert(key.to_string(), value);
        }
    };
    add(labels::POD_DELETION_GRACE, pod.metadata.deletion_grace_period_seconds.map(|s| s.to_string()));
    let grace = pod.spec.as_ref().and_then(|s| s.termination_grace_period_seconds);
    add(labels::POD_TERMINATION_GRACE, grace.map(|s| s.to_string()));
    let pre_stop = container.lifecycle.as_ref().and_then(|l| l.pre_stop.as_ref());
    add(labels::PRE_STOP, pre_stop.and_then(|hook| serde_json::to_string(hook).ok()));
    add(labels::PORTS, container.ports.as_ref().and_then(|ports| serde_json::to_string(ports).ok()));
    map
}

/// Returns a container's Linux namespace options, which are normally those of its pod. If `target_id` is set, the container joins that
/// container's PID namespace, unless the pod shares one PID namespace among all containers or with the node.
fn namespaces(pod: &Pod, users: &cri::UserNamespace, target_id: Option<&str>) -> cri::NamespaceOption {
    let mut options = sandbox_config::namespaces(pod, users);
    if let Some(id) = target_id
        && options.pid() == cri::NamespaceMode::Container
    {
        options.set_pid(cri::NamespaceMode::Target);
        options.target_id = id.into();
    }
    options
}

fn security_context(pod: &Pod, container: &Container, inputs: &Inputs) -> cri::LinuxContainerSecurityContext {
    let pod_context = pod_context(pod);
    let own = own_context(container);
    let privileged = own.privileged == Some(true);
    let capabilities = own.capabilities.clone().unwrap_or_default();
    let wrap = |value: Option<i64>| value.map(|value| cri::Int64Value { value });
    let group = own.run_as_group.or(pod_context.run_as_group);
    let user = own.run_as_user.or(pod_context.run_as_user);
    // CRI refuses a group without a user: it is the image's then, or root.
    let (user, username) = match (user, group) {
        (None, Some(_)) if !inputs.image_username.is_empty() => (None, inputs.image_username.clone()),
        (None, Some(_)) => (Some(inputs.image_uid.unwrap_or(0)), String::new()),
        (user, _) => (user, String::new()),
    };
    let seccomp = own.seccomp_profile.as_ref().or(pod_context.seccomp_profile.as_ref());
    let default =
        k8s_openapi::api::core::v1::SeccompProfile { type_: "RuntimeDefault".into(), localhost_profile: None };
    let seccomp = seccomp.or(inputs.seccomp_default.then_some(&default));
    let mut supplemental_groups = sandbox_config::supplemental_groups(&pod_context);
    supplemental_groups.extend(&inputs.groups);
    let unmasked = own.proc_mount.as_deref() == Some("Unmasked");
    cri::LinuxContainerSecurityContext {
        capabilities: Some(cri::Capability {
            add_capabilities: capabilities.add.unwrap_or_default(),
            drop_capabilities: capabilities.drop.unwrap_or_default(),
            add_ambient_capabilities: Vec::new(),
        }),
        privileged,
        namespace_options: Some(namespaces(pod, &inputs.users, inputs.target_id.as_deref())),
        selinux_options: own
            .se_linux_options
            .as_ref()
            .or(pod_context.se_linux_options.as_ref())
            .map(sandbox_config::selinux),
        run_as_user: wrap(user),
        run_as_username: username,
        run_as_group: wrap(group),
        readonly_rootfs: own.read_only_root_filesystem.unwrap_or(false),
        supplemental_groups,
        supplemental_groups_policy: sandbox_config::groups_policy(&pod_context).into(),
        no_new_privs: own.allow_privilege_escalation == Some(false),
        masked_paths: if unmasked { Vec::new() } else { [paths(MASKED_PATHS), inputs.masked_paths.clone()].concat() },
        readonly_paths: if unmasked { Vec::new() } else { paths(READ_ONLY_PATHS) },
        seccomp: Some(sandbox_config::seccomp(seccomp, SECCOMP_ROOT)),
        // None: the runtime's own profile, where the host has AppArmor.
        apparmor: spec::app_armor_profile(pod, container).map(|p| app_armor(&p)),
        ..Default::default()
    }
}

fn app_armor(profile: &AppArmorProfile) -> cri::SecurityProfile {
    use cri::security_profile::ProfileType;
    let kind = match profile.type_.as_str() {
        "Localhost" => ProfileType::Localhost,
        "Unconfined" => ProfileType::Unconfined,
        _ => ProfileType::RuntimeDefault,
    };
    let name = profile.localhost_profile.clone();
    cri::SecurityProfile {
        profile_type: kind.into(),
        localhost_ref: name.filter(|_| kind == ProfileType::Localhost).unwrap_or_default(),
    }
}

fn paths(list: &[&str]) -> Vec<String> {
    list.iter().map(|p| p.to_string()).collect()
}

/// Kernel files that containers do not see.
const MASKED_PATHS: &[&str] = &[
    "/proc/asound",
    "/proc/acpi",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/sys/firmware",
    "/sys/devices/virtual/powercap",
];

/// Kernel files that containers may only read.
const READ_ONLY_PATHS: &[&str] = &["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

#[cfg(test)]
#[path = "container_config_tests.rs"]
mod tests;
