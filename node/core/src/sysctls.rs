//! The sysctls that pods may set: the safe ones, which affect no other pod, and those that `--allowed-unsafe-sysctls` adds. Also the
//! sysctls that every pod gets by default. It does no I/O.
//!
//! Upstream: `pkg/kubelet/sysctl`.

use std::collections::BTreeMap;
use std::fmt::{Display, Formatter};
use std::str::FromStr;

use features::{Features, KubernetesVersion};
use k8s_openapi::api::core::v1::Pod;

use crate::spec;

/// The maximum length of a sysctl name, in bytes.
const MAX_NAME_LENGTH: usize = 253;
const PATTERN_REGEX: &str = r"([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\./])*([a-z0-9][-_a-z0-9]*)?[a-z0-9*]";

/// The safe sysctls, which affect only their own pod, each with the first kernel version in which it is safe.
const SAFE: [(&str, (u32, u32)); 12] = [
    ("kernel.shm_rmid_forced", (0, 0)),
    ("net.ipv4.ip_local_port_range", (0, 0)),
    ("net.ipv4.tcp_syncookies", (0, 0)),
    ("net.ipv4.ping_group_range", (0, 0)),
    ("net.ipv4.ip_unprivileged_port_start", (0, 0)),
    ("net.ipv4.ip_local_reserved_ports", (3, 16)),
    ("net.ipv4.tcp_keepalive_time", (4, 5)),
    ("net.ipv4.tcp_fin_timeout", (4, 6)),
    ("net.ipv4.tcp_keepalive_intvl", (4, 5)),
    ("net.ipv4.tcp_keepalive_probes", (4, 5)),
    ("net.ipv4.tcp_rmem", (4, 15)),
    ("net.ipv4.tcp_wmem", (4, 15)),
];
/// The sysctls that are safe from Kubernetes 1.37 on, each with the first kernel version in which it is safe.
const SAFE_SINCE_1_37: [(&str, (u32, u32)); 2] =
    [("net.ipv4.tcp_slow_start_after_idle", (4, 15)), ("net.ipv4.tcp_notsent_lowat", (4, 6))];

/// Returns whether the sysctl is safe only in versions of Kubernetes after `version`.
pub fn is_safe_only_after(name: &str, version: KubernetesVersion) -> bool {
    let name = normal_name(name);
    version < KubernetesVersion::V1_37 && SAFE_SINCE_1_37.iter().any(|(safe, _)| *safe == name)
}

/// The kernel namespace that isolates a sysctl of one pod from other pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Namespace {
    Ipc,
    Net,
    User,
    Uts,
}

impl Namespace {
    /// Returns whether the pod uses the host's namespace of this kind, so that a sysctl would change the host.
    fn is_the_hosts(self, pod: &Pod) -> bool {
        match self {
            Namespace::Ipc => pod.spec.as_ref().is_some_and(|spec| spec.host_ipc == Some(true)),
            Namespace::Net | Namespace::Uts => spec::host_network(pod),
            Namespace::User => !spec::uses_user_namespace(pod),
        }
    }
}

impl Display for Namespace {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Namespace::Ipc => "IPC",
            Namespace::Net => "Net",
            Namespace::User => "User",
            Namespace::Uts => "UTS",
        })
    }
}

fn namespace(name: &str) -> Option<Namespace> {
    match name {
        "kernel.sem"
        | "kernel.shmall"
        | "kernel.shmmax"
        | "kernel.shmmni"
        | "kernel.shm"
        | "kernel.shm_rmid_forced"
        | "kernel.msgmax"
        | "kernel.msgmnb"
        | "kernel.msgmni"
        | "kernel.msg" => Some(Namespace::Ipc),
        name if name.starts_with("fs.mqueue.") => Some(Namespace::Ipc),
        name if name.starts_with("net.") => Some(Namespace::Net),
        name if name.starts_with("user.") => Some(Namespace::User),
        "kernel.domainname" => Some(Namespace::Uts),
        _ => None,
    }
}

/// Normalizes a sysctl name to the dotted form, also if it was written as a path (`net/ipv4/conf/eno2.100/rp_filter`).
pub fn normal_name(name: &str) -> String {
    match name.find(['.', '/']) {
        Some(first) if name[first..].starts_with('/') => {
            let swap = |c| match c {
                '.' => '/',
                '/' => '.',
                c => c,
            };
            name.chars().map(swap).collect()
        }
        _ => name.to_string(),
    }
}

/// A sysctl name, or a prefix of sysctl names.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Pattern {
    text: String,
    is_prefix: bool,
    namespace: Namespace,
}

impl Pattern {
    fn covers(&self, name: &str) -> bool {
        if self.is_prefix { name.starts_with(&self.text) } else { name == self.text }
    }
}

/// An error for an invalid entry of `--allowed-unsafe-sysctls` or `--default-pod-sysctls`.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SysctlPatternError {
    #[error("sysctl \"{0}\" must have at most {MAX_NAME_LENGTH} characters and match regex {PATTERN_REGEX}")]
    Malformed(String),
    #[error("the sysctls \"{0}\" are not known to be namespaced")]
    NotNamespaced(String),
    #[error("\"{0}\" is not the name of one sysctl")]
    NoName(String),
    #[error("duplicate sysctl \"{0}\"")]
    Duplicate(String),
}

/// The reason why a pod may not set a sysctl. The messages have the same text as the kubelet's.
#[derive(Debug, thiserror::Error)]
pub enum ForbiddenSysctl {
    #[error("\"{0}\" not allowlisted")]
    NotAllowlisted(String),
    #[error("\"{name}\" not allowed with host {namespace} enabled")]
    HostNamespace { name: String, namespace: Namespace },
}

impl FromStr for Pattern {
    type Err = SysctlPatternError;

    fn from_str(input: &str) -> Result<Pattern, SysctlPatternError> {
        if input.len() > MAX_NAME_LENGTH || !is_well_formed(input) {
            return Err(SysctlPatternError::Malformed(input.into()));
        }
        let name = normal_name(input);
        let (text, is_prefix) = match name.split_once('*') {
            Some((before, _)) => (before.to_string(), true),
            None => (name, false),
        };
        let unknown = || SysctlPatternError::NotNamespaced(text.clone());
        let namespace = namespace(&text).ok_or_else(unknown)?;
        Ok(Pattern { text, is_prefix, namespace })
    }
}

/// Returns whether a sysctl pattern consists of lower-case letters, digits, `-` and `_` between dots or slashes, with `*` only as the last
/// character.
fn is_well_formed(pattern: &str) -> bool {
    let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let segment = |text: &str| {
        text.starts_with(plain) && text.ends_with(plain) && text.chars().all(|c| plain(c) || matches!(c, '-' | '_'))
    };
    let mut segments: Vec<&str> = pattern.split(['.', '/']).collect();
    let last = segments.pop().unwrap_or_default();
    let last_is_good = match last.strip_suffix('*') {
        Some(rest) => {
            rest.is_empty() || rest.starts_with(plain) && rest.chars().all(|c| plain(c) || matches!(c, '-' | '_'))
        }
        None => segment(last),
    };
    last_is_good && segments.into_iter().all(segment)
}

/// The sysctls that an administrator allows besides the safe ones: names and prefixes (`net.core.*`), separated by commas.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UnsafeSysctls(Vec<Pattern>);

impl FromStr for UnsafeSysctls {
    type Err = SysctlPatternError;

    fn from_str(text: &str) -> Result<UnsafeSysctls, SysctlPatternError> {
        let patterns = text.split(',').filter(|p| !p.is_empty());
        patterns.map(str::parse).collect::<Result<_, _>>().map(UnsafeSysctls)
    }
}

/// The values of `--default-pod-sysctls`, by normalized name. They need not be safe, since an administrator has chosen them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DefaultSysctls(pub BTreeMap<String, String>);

impl DefaultSysctls {
    pub fn new(pairs: impl IntoIterator<Item = (String, String)>) -> Result<DefaultSysctls, SysctlPatternError> {
        let mut all = BTreeMap::new();
        for (name, value) in pairs {
            let Pattern { text, is_prefix, .. } = name.parse()?;
            if is_prefix || ["kernel.shm", "kernel.msg"].contains(&text.as_str()) {
                return Err(SysctlPatternError::NoName(name));
            }
            if all.insert(text.clone(), value).is_some() {
                return Err(SysctlPatternError::Duplicate(text));
            }
        }
        Ok(DefaultSysctls(all))
    }

    /// Returns the defaults that apply to the pod: those of the namespaces that it does not share with the host.
    pub fn of(&self, pod: &Pod) -> impl Iterator<Item = (String, String)> {
        let is_own = |name: &str| namespace(name).is_some_and(|namespace| !namespace.is_the_hosts(pod));
        self.0.clone().into_iter().filter(move |(name, _)| is_own(name))
    }
}

/// All sysctls that pods on this node may set.
#[derive(Debug, Clone, Default)]
pub struct Allowlist(Vec<Pattern>);

impl Allowlist {
    /// Builds the allowlist from the sysctls that are safe on this kernel release (such as `6.1.0-18-amd64`) and the allowed unsafe
    /// sysctls.
    pub fn new(kernel: &str, others: &UnsafeSysctls, features: Features) -> Allowlist {
        let mut numbers = kernel.split(|c: char| !c.is_ascii_digit());
        let mut number = || numbers.next().and_then(|n| n.parse().ok()).unwrap_or(0);
        let version = (number(), number());
        let newer: &[_] = if features.since(KubernetesVersion::V1_37) { &SAFE_SINCE_1_37 } else { &[] };
        let safe = SAFE.iter().chain(newer).filter(|(_, since)| version >= *since);
        let safe = safe.filter_map(|(name, _)| name.parse().ok());
        Allowlist(safe.chain(others.0.iter().cloned()).collect())
    }

    pub fn check(&self, name: &str, pod: &Pod) -> Result<(), ForbiddenSysctl> {
        let name = normal_name(name);
        let covering = self.0.iter().filter(|p| p.covers(&name));
        // An exact name goes before a prefix.
        let pattern = covering.min_by_key(|p| p.is_prefix);
        let Some(Pattern { namespace, .. }) = pattern else {
            return Err(ForbiddenSysctl::NotAllowlisted(name));
        };
        if namespace.is_the_hosts(pod) {
            return Err(ForbiddenSysctl::HostNamespace { name, namespace: *namespace });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn safe_sysctls_depend_on_the_versions_of_kubernetes_and_the_kernel() {
        for (version, kernel, others, is_allowed) in [
            (KubernetesVersion::V1_37, "6.1.0", "", true),
            (KubernetesVersion::V1_37, "4.4.0", "", false),
            (KubernetesVersion::V1_36, "6.1.0", "", false),
            (KubernetesVersion::V1_36, "6.1.0", "net.ipv4.*", true),
        ] {
            let features = Features::of(version);
            let list = Allowlist::new(kernel, &others.parse().expect("patterns"), features);
            let checked = list.check("net.ipv4.tcp_notsent_lowat", &Pod::default());
            assert_eq!(checked.is_ok(), is_allowed, "{version} {kernel} {others}");
        }
    }

    fn defaults(names: &[&str]) -> Result<DefaultSysctls, SysctlPatternError> {
        DefaultSysctls::new(names.iter().map(|name| (name.to_string(), "1".into())))
    }

    #[test]
    fn default_sysctls_never_reach_a_namespace_of_the_host() {
        let all =
            defaults(&["net/core/somaxconn", "kernel.sem", "kernel.domainname", "user.max_pid_namespaces"]).unwrap();
        for (spec, expected) in [
            (serde_json::json!({}), "kernel.domainname kernel.sem net.core.somaxconn"),
            (serde_json::json!({"hostNetwork": true}), "kernel.sem"),
            (
                serde_json::json!({"hostIPC": true, "hostUsers": false}),
                "kernel.domainname net.core.somaxconn user.max_pid_namespaces",
            ),
        ] {
            let pod = serde_json::from_value(serde_json::json!({"spec": spec})).unwrap();
            assert_eq!(Vec::from_iter(all.of(&pod).map(|(name, _)| name)).join(" "), expected);
        }
    }

    #[test]
    fn default_sysctls_must_be_distinct_names_in_a_namespace() {
        for names in [&["vm.swappiness"][..], &["net.*"], &["kernel.shm"], &["Net.a"], &["net.a.b", "net/a/b"]] {
            assert!(defaults(names).is_err(), "{names:?}");
        }
    }
}
