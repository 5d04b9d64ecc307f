//! Builds the CRI configuration of a pod's sandbox. It does no I/O.
//!
//! Upstream: `pkg/kubelet/kuberuntime/kuberuntime_sandbox.go`.

use k8s_cri::v1 as cri;
use k8s_openapi::api::core::v1::{Pod, PodSecurityContext, SELinuxOptions, SeccompProfile};
use node_core::sysctls::{DefaultSysctls, normal_name};
use node_core::{labels, requirements, spec};
use node_runtime::logs::log_directory;

use crate::kuberuntime::resolv;
use crate::kuberuntime::resolv::ClusterDns;

/// The inputs from the node for a sandbox's configuration.
pub struct SandboxInputs<'a> {
    pub dns: &'a ClusterDns,
    pub(crate) cgroup_parent: &'a str,
    /// The pod's user namespace.
    pub(crate) users: &'a cri::UserNamespace,
    pub(crate) default_sysctls: Option<&'a DefaultSysctls>,
}

/// Builds the CRI configuration of the pod's sandbox for the creation attempt number `attempt`.
pub(crate) fn sandbox_config(pod: &Pod, attempt: u32, inputs: &SandboxInputs<'_>) -> cri::PodSandboxConfig {
    let dns = inputs.dns;
    let (name, namespace, uid) = (spec::name(pod), spec::namespace(pod), spec::uid(pod));

    let mut all_labels = pod.metadata.labels.clone().unwrap_or_default();
    all_labels.insert(labels::POD_NAME.into(), name.into());
    all_labels.insert(labels::POD_NAMESPACE.into(), namespace.into());
    all_labels.insert(labels::POD_UID.into(), uid.into());
    cri::PodSandboxConfig {
        metadata: Some(cri::PodSandboxMetadata {
            name: name.into(),
            uid: uid.into(),
            namespace: namespace.into(),
            attempt,
        }),
        hostname: resolv::kernel_hostname(pod, &dns.domain),
        log_directory: log_directory(namespace, name, uid),
        dns_config: Some(resolv::dns_config(pod, dns)),
        port_mappings: port_mappings(pod),
        labels: all_labels.into_iter().collect(),
        annotations: pod.metadata.annotations.clone().unwrap_or_default().into_iter().collect(),
        linux: Some(linux(pod, inputs)),
        windows: None,
    }
}

fn port_mappings(pod: &Pod) -> Vec<cri::PortMapping> {
    let ports = spec::all_containers(pod).flat_map(|c| c.ports.iter().flatten());
    let mapped = ports.filter(|_| !spec::host_network(pod)).filter(|p| p.host_port.unwrap_or(0) > 0);
    mapped
        .map(|p| cri::PortMapping {
            protocol: match p.protocol.as_deref() {
                Some("UDP") => cri::Protocol::Udp.into(),
                Some("SCTP") => cri::Protocol::Sctp.into(),
                _ => cri::Protocol::Tcp.into(),
            },
            container_port: p.container_port,
            host_port: p.host_port.unwrap_or(0),
            host_ip: p.host_ip.clone().unwrap_or_default(),
        })
        .collect()
}

/// Returns the sandbox's namespace options: which of the node's namespaces the pod shares, and its user namespace `users`.
pub(crate) fn namespaces(pod: &Pod, users: &cri::UserNamespace) -> cri::NamespaceOption {
    let spec = pod.spec.as_ref();
    let node_or = |shared: Option<bool>, otherwise: cri::NamespaceMode| -> i32 {
        if shared == Some(true) { cri::NamespaceMode::Node.into() } else { otherwise.into() }
    };
    let share_pid = spec.and_then(|s| s.share_process_namespace) == Some(true);
    let pid = if share_pid { cri::NamespaceMode::Pod } else { cri::NamespaceMode::Container };
    cri::NamespaceOption {
        network: node_or(spec.and_then(|s| s.host_network), cri::NamespaceMode::Pod),
        pid: node_or(spec.and_then(|s| s.host_pid), pid),
        ipc: node_or(spec.and_then(|s| s.host_ipc), cri::NamespaceMode::Pod),
        userns_options: Some(users.clone()),
        ..Default::default()
    }
}

/// Converts a seccomp profile to its CRI form. As in Kubernetes, a missing profile means unconfined. `profile_root` is the directory of
/// `Localhost` profiles.
pub(crate) fn seccomp(profile: Option<&SeccompProfile>, profile_root: &str) -> cri::SecurityProfile {
    use cri::security_profile::ProfileType;
    let (kind, localhost_ref) = match profile.map(|p| (p.type_.as_str(), p.localhost_profile.as_deref())) {
        None | Some(("Unconfined", _)) => (ProfileType::Unconfined, String::new()),
        Some(("Localhost", Some(path))) => (ProfileType::Localhost, format!("{profile_root}/{path}")),
        // A type that this agent does not know must not leave the container unconfined.
        Some(_) => (ProfileType::RuntimeDefault, String::new()),
    };
    cri::SecurityProfile { profile_type: kind.into(), localhost_ref }
}

/// Groups that all of the pod's containers are in.
pub(crate) fn supplemental_groups(context: &PodSecurityContext) -> Vec<i64> {
    let mut groups = context.supplemental_groups.clone().unwrap_or_default();
    groups.extend(context.fs_group);
    groups
}

/// Returns the pod's `supplementalGroupsPolicy`, which decides whether the groups that the image gives a container's user are kept.
pub(crate) fn groups_policy(context: &PodSecurityContext) -> cri::SupplementalGroupsPolicy {
    match context.supplemental_groups_policy.as_deref() {
        Some("Strict") => cri::SupplementalGroupsPolicy::Strict,
        _ => cri::SupplementalGroupsPolicy::Merge,
    }
}

pub(crate) fn selinux(options: &SELinuxOptions) -> cri::SeLinuxOption {
    let text = |value: &Option<String>| value.clone().unwrap_or_default();
    cri::SeLinuxOption {
        user: text(&options.user),
        role: text(&options.role),
        r#type: text(&options.type_),
        level: text(&options.level),
    }
}

fn linux(pod: &Pod, inputs: &SandboxInputs<'_>) -> cri::LinuxPodSandboxConfig {
    let context = spec::security_context(pod).cloned().unwrap_or_default();
    let is_privileged = |c: &k8s_openapi::api::core::v1::Container| {
        c.security_context.as_ref().and_then(|s| s.privileged) == Some(true)
    };
    // A runtime that starts a virtual machine sizes it by these, and adds the overhead itself.
    let mut workload = pod.clone();
    let overhead = workload.spec.as_mut().and_then(|s| s.overhead.take());
    let sum = requirements::pod_resources(&workload);
    let own_sysctls = context.sysctls.iter().flatten().map(|s| (normal_name(&s.name), s.value.clone()));
    cri::LinuxPodSandboxConfig {
        cgroup_parent: inputs.cgroup_parent.into(),
        security_context: Some(cri::LinuxSandboxSecurityContext {
            namespace_options: Some(namespaces(pod, inputs.users)),
            selinux_options: context.se_linux_options.as_ref().map(selinux),
            run_as_user: context.run_as_user.map(|value| cri::Int64Value { value }),
            // CRI refuses a group without a user.
            run_as_group: context
                .run_as_group
                .filter(|_| context.run_as_user.is_some())
                .map(|value| cri::Int64Value { value }),
            supplemental_groups: supplemental_groups(&context),
            supplemental_groups_policy: groups_policy(&context).into(),
            // The runtime looks here again for each container, also for one that is added later.
            privileged: spec::every_container(pod).any(|c| is_privileged(&c)),
            seccomp: Some(cri::SecurityProfile {
                profile_type: cri::security_profile::ProfileType::RuntimeDefault.into(),
                localhost_ref: String::new(),
            }),
            ..Default::default()
        }),
        sysctls: inputs.default_sysctls.into_iter().flat_map(|all| all.of(pod)).chain(own_sysctls).collect(),
        resources: Some(cri::LinuxContainerResources {
            cpu_period: requirements::CPU_PERIOD_US,
            cpu_shares: requirements::cpu_shares(sum.cpu_request),
            cpu_quota: requirements::cpu_quota(sum.cpu_limit),
            memory_limit_in_bytes: sum.memory_limit,
            ..Default::default()
        }),
        overhead: overhead.map(|list| {
            let [cpu, memory] =
                ["cpu", "memory"].map(|name| list.get(name).map_or(0, |q| requirements::amount(name, q)));
            cri::LinuxContainerResources {
                cpu_period: requirements::CPU_PERIOD_US,
                cpu_shares: requirements::cpu_shares(cpu),
                cpu_quota: requirements::cpu_quota(cpu),
                memory_limit_in_bytes: memory,
                ..Default::default()
            }
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn sandbox_config_has_the_identity_ports_and_namespaces_of_the_pod() {
        let pod: Pod = serde_json::from_value(json!({"metadata": {"name": "p", "namespace": "n", "uid": "u", "labels": {"a": "b"}},
            "spec": {"hostPID": true, "containers": [{"name": "c", "ports": [{"containerPort": 80, "hostPort": 8080}, {"containerPort": 81}]}]}}))
        .expect("a pod");
        let users = cri::UserNamespace::default();
        let inputs = SandboxInputs {
            dns: &ClusterDns::default(),
            cgroup_parent: "/kubepods/podu",
            users: &users,
            default_sysctls: None,
        };
        let config = sandbox_config(&pod, 2, &inputs);
        assert_eq!(config.log_directory, "/var/log/pods/n_p_u");
        assert_eq!(config.labels.get(labels::POD_UID).map(String::as_str), Some("u"));
        assert_eq!(config.labels.get("a").map(String::as_str), Some("b"));
        assert_eq!(config.port_mappings.iter().map(|p| p.host_port).collect::<Vec<_>>(), [8080]);
        let namespaces = namespaces(&pod, &users);
        assert_eq!(namespaces.pid(), cri::NamespaceMode::Node);
        assert_eq!(namespaces.network(), cri::NamespaceMode::Pod);
    }

    #[test]
    fn sysctls_of_the_pod_override_the_defaults_of_the_node() {
        let pod = json!({"spec": {"securityContext": {"sysctls": [{"name": "net/a", "value": "pod"}]}}});
        let defaults = DefaultSysctls::new(["net.a", "net.b"].map(|name| (name.into(), "node".into()))).expect("names");
        let (dns, users) = (&ClusterDns::default(), &cri::UserNamespace::default());
        let inputs = SandboxInputs { dns, cgroup_parent: "", users, default_sysctls: Some(&defaults) };
        let config = linux(&serde_json::from_value(pod).expect("a pod"), &inputs);
        assert_eq!(json!(config.sysctls), json!({"net.a": "pod", "net.b": "node"}));
    }
}
