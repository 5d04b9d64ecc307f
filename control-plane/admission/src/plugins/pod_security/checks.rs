//! The checks of the Pod Security Standards, with upstream's messages.
//!
//! Upstream relaxes checks for pods with `os: windows`, because its Linux nodes reject them. Nodes here run them like any other pod, so
//! nothing is relaxed for those.
//!
//! Upstream: `staging/src/k8s.io/pod-security-admission/policy`.

use std::collections::BTreeSet;

use api_machinery::{ObjectExt, go_quote};
use features::Features;
use serde_json::Value;

use super::Level::{self, Baseline, Restricted};
use super::Policy;
use crate::plugins::containers;

/// A function that checks a pod against one rule of the Pod Security Standards, as of the given Kubernetes minor version. If the pod
/// violates the rule, it returns the reason and the details.
type Check = fn(&Value, u32) -> Option<(String, String)>;

/// All Pod Security checks, in the order in which their messages are reported. Each row holds the level, the Kubernetes minor version from
/// which the check applies, the minor version (if any) from which a stricter check of the `restricted` level replaces it, and the check
/// itself.
const CHECKS: [(Level, u32, Option<u32>, Check); 19] = [
    (Baseline, 0, None, |pod, _| app_armor(pod)),
    (Baseline, 0, Some(22), |pod, _| capabilities_baseline(pod)),
    (Baseline, 0, None, |pod, _| host_namespaces(pod)),
    (Baseline, 0, Some(0), |pod, _| host_path(pod)),
    (Baseline, 0, None, |pod, _| host_ports(pod)),
    (Baseline, 34, None, |pod, _| probe_hosts(pod)),
    (Baseline, 0, None, |pod, _| privileged(pod)),
    (Baseline, 0, Some(35), |pod, minor| proc_mount(pod).filter(|_| !has_own_users(pod, minor))),
    (Baseline, 0, None, selinux),
    // Before 1.19 upstream reads annotations that no node obeys any more.
    (Baseline, 0, Some(19), |pod, _| seccomp_baseline(pod)),
    (Baseline, 0, None, sysctls),
    (Baseline, 0, None, |pod, _| windows_host_process(pod)),
    (Restricted, 8, None, |pod, _| privilege_escalation(pod)),
    (Restricted, 22, None, |pod, _| capabilities_restricted(pod)),
    (Restricted, 35, None, |pod, _| proc_mount(pod)),
    (Restricted, 0, None, |pod, _| restricted_volumes(pod)),
    (Restricted, 0, None, |pod, minor| run_as_non_root(pod).filter(|_| !has_own_users(pod, minor))),
    (Restricted, 23, None, |pod, minor| run_as_user(pod).filter(|_| !has_own_users(pod, minor))),
    (Restricted, 19, None, |pod, _| seccomp_restricted(pod)),
];

/// A violation of one Pod Security check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Violation {
    pub(super) reason: String,
    detail: String,
}

impl std::fmt::Display for Violation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.reason)?;
        if self.detail.is_empty() { Ok(()) } else { write!(f, " ({})", self.detail) }
    }
}

/// Returns the violations of the policy in the pod's metadata and spec.
pub(super) fn violations(policy: Policy, pod: &Value, features: Features) -> Vec<Violation> {
    let minor = policy.minor.unwrap_or(u32::MAX).min(features.version().minor());
    let checks = CHECKS.iter().filter(|(level, since, replaced, _)| {
        let is_replaced = policy.level == Restricted && replaced.is_some_and(|since| minor >= since);
        policy.level >= *level && minor >= *since && !is_replaced
    });
    checks.filter_map(|(.., check)| check(pod, minor)).map(|(reason, detail)| Violation { reason, detail }).collect()
}

/// Returns whether the pod has a user namespace, whose root is not the host's. A node that cannot provide one does not start the pod.
fn has_own_users(pod: &Value, minor: u32) -> bool {
    minor >= 35 && pod["spec"]["hostUsers"] == false
}

/// Names of the containers for which `is_bad` holds.
fn bad(pod: &Value, is_bad: impl Fn(&Value) -> bool) -> Vec<String> {
    containers(pod).filter(|c| is_bad(c)).map(|c| c.text(&["name"]).to_owned()).collect()
}

fn quoted<'a>(items: impl IntoIterator<Item = &'a String>) -> String {
    items.into_iter().map(|i| format!("\"{i}\"")).collect::<Vec<_>>().join(", ")
}

fn plural(word: &str, count: usize) -> String {
    if count == 1 { word.to_owned() } else { format!("{word}s") }
}

fn named(names: &[String]) -> String {
    format!("{} {}", plural("container", names.len()), quoted(names))
}

fn uses(count: usize) -> &'static str {
    if count == 1 { "uses" } else { "use" }
}

/// Formats the subject of a Pod Security message, such as `pod and containers "a", "b"`. `pod_did` says whether the pod itself sets the
/// offending field, and `names` are the containers that do. The result is empty if none of them does.
fn setters(pod_did: bool, names: &[String]) -> String {
    let mut who = Vec::new();
    if pod_did {
        who.push("pod".to_owned());
    }
    if !names.is_empty() {
        who.push(named(names));
    }
    who.join(" and ")
}

fn app_armor(pod: &Value) -> Option<(String, String)> {
    const ANNOTATION: &str = "container.apparmor.security.beta.kubernetes.io/";
    let mut values = BTreeSet::new();
    let mut wrong = |holder: &Value, at: &[&str]| {
        let Some(kind) = holder.field(at).and_then(Value::as_str) else {
            return false;
        };
        let wrong = !matches!(kind, "RuntimeDefault" | "Localhost");
        if wrong {
            values.insert(kind.to_owned());
        }
        wrong
    };
    let pod_did = wrong(pod, &["spec", "securityContext", "appArmorProfile", "type"]);
    let mut names = Vec::new();
    for container in containers(pod) {
        if wrong(container, &["securityContext", "appArmorProfile", "type"]) {
            names.push(container.text(&["name"]).to_owned());
        }
    }
    let allowed = |v: &str| v.is_empty() || v == "runtime/default" || v.starts_with("localhost/");
    let mut annotations: Vec<String> = pod
        .map(&["metadata", "annotations"])
        .into_iter()
        .flatten()
        .filter_map(|(k, v)| Some((k, v.as_str()?)))
        .filter(|(k, v)| k.starts_with(ANNOTATION) && !allowed(v))
        .map(|(k, v)| format!("{k}={}", go_quote(v)))
        .collect();
    annotations.sort();
    let mut who = vec![setters(pod_did, &names)];
    if !annotations.is_empty() {
        who.push(plural("annotation", annotations.len()));
    }
    who.retain(|w| !w.is_empty());
    if who.is_empty() {
        return None;
    }
    let values: Vec<String> = values.into_iter().chain(annotations).collect();
    let detail = format!("{} must not set AppArmor profile type to {}", who.join(" and "), quoted(&values));
    Some((plural("forbidden AppArmor profile", values.len()), detail))
}

const DEFAULT_CAPABILITIES: [&str; 13] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

/// Returns the containers that add capabilities beyond `allowed`, and those capabilities.
fn added(pod: &Value, allowed: &[&str]) -> (Vec<String>, BTreeSet<String>) {
    let beyond = |c: &Value| -> Vec<String> {
        let added = c.list(&["securityContext", "capabilities", "add"]).iter().filter_map(Value::as_str);
        added.filter(|a| !allowed.contains(a)).map(String::from).collect()
    };
    (bad(pod, |c| !beyond(c).is_empty()), containers(pod).flat_map(beyond).collect())
}

fn capabilities_baseline(pod: &Value) -> Option<(String, String)> {
    let (names, which) = added(pod, &DEFAULT_CAPABILITIES);
    (!names.is_empty()).then(|| {
        let detail =
            format!("{} must not include {} in securityContext.capabilities.add", named(&names), quoted(&which));
        ("non-default capabilities".into(), detail)
    })
}

fn capabilities_restricted(pod: &Value) -> Option<(String, String)> {
    let mut details = Vec::new();
    let keeps = bad(pod, |c| !c.list(&["securityContext", "capabilities", "drop"]).iter().any(|d| d == "ALL"));
    if !keeps.is_empty() {
        details.push(format!("{} must set securityContext.capabilities.drop=[\"ALL\"]", named(&keeps)));
    }
    let (names, which) = added(pod, &["NET_BIND_SERVICE"]);
    if !names.is_empty() {
        details.push(format!(
            "{} must not include {} in securityContext.capabilities.add",
            named(&names),
            quoted(&which)
        ));
    }
    (!details.is_empty()).then(|| ("unrestricted capabilities".into(), details.join("; ")))
}

fn host_namespaces(pod: &Value) -> Option<(String, String)> {
    let used: Vec<String> = ["hostNetwork", "hostPID", "hostIPC"]
        .iter()
        .filter(|field| pod.flag(&["spec", field]))
        .map(|field| format!("{field}=true"))
        .collect();
    (!used.is_empty()).then(|| ("host namespaces".into(), used.join(", ")))
}

fn host_path(pod: &Value) -> Option<(String, String)> {
    let volumes = pod.list(&["spec", "volumes"]).iter().filter(|v| v.get("hostPath").is_some());
    let names: Vec<String> = volumes.map(|v| v.text(&["name"]).to_owned()).collect();
    (!names.is_empty())
        .then(|| ("hostPath volumes".into(), format!("{} {}", plural("volume", names.len()), quoted(&names))))
}

fn host_ports(pod: &Value) -> Option<(String, String)> {
    let of = |c: &Value| -> Vec<i64> {
        c.list(&["ports"]).iter().filter_map(|p| p.number(&["hostPort"])).filter(|p| *p != 0).collect()
    };
    let names = bad(pod, |c| !of(c).is_empty());
    let ports: BTreeSet<String> = containers(pod).flat_map(of).map(|p| p.to_string()).collect();
    (!names.is_empty()).then(|| {
        let list = ports.iter().cloned().collect::<Vec<_>>().join(", ");
        let detail = format!("{} {} {} {list}", named(&names), uses(names.len()), plural("hostPort", ports.len()));
        ("hostPort".into(), detail)
    })
}

fn probe_hosts(pod: &Value) -> Option<(String, String)> {
    let of = |c: &Value| -> Vec<String> {
        let holders = [
            &c["livenessProbe"],
            &c["readinessProbe"],
            &c["startupProbe"],
            &c["lifecycle"]["postStart"],
            &c["lifecycle"]["preStop"],
        ];
        let hosts = holders.iter().flat_map(|h| [h.text(&["httpGet", "host"]), h.text(&["tcpSocket", "host"])]);
        hosts.filter(|h| !h.is_empty()).map(String::from).collect()
    };
    let mut names = bad(pod, |c| !of(c).is_empty());
    names.sort();
    let hosts: BTreeSet<String> = containers(pod).flat_map(of).collect();
    (!names.is_empty()).then(|| {
        let what = plural("probe or lifecycle host", hosts.len());
        let detail = format!("{} {} {what} {}", named(&names), uses(names.len()), quoted(&hosts));
        ("probe or lifecycle host".into(), detail)
    })
}

fn privileged(pod: &Value) -> Option<(String, String)> {
    let names = bad(pod, |c| c.flag(&["securityContext", "privileged"]));
    (!names.is_empty())
        .then(|| ("privileged".into(), format!("{} must not set securityContext.privileged=true", named(&names))))
}

fn proc_mount(pod: &Value) -> Option<(String, String)> {
    let of = |c: &Value| c.text(&["securityContext", "procMount"]).to_owned();
    let is_bad = |c: &Value| !matches!(of(c).as_str(), "" | "Default");
    let names = bad(pod, is_bad);
    let kinds: BTreeSet<String> = containers(pod).filter(|c| is_bad(c)).map(of).collect();
    (!names.is_empty()).then(|| {
        let detail = format!("{} must not set securityContext.procMount to {}", named(&names), quoted(&kinds));
        ("procMount".into(), detail)
    })
}

fn selinux(pod: &Value, minor: u32) -> Option<(String, String)> {
    let is_allowed = |name: &str| match name {
        "" | "container_t" | "container_init_t" | "container_kvm_t" => true,
        _ => name == "container_engine_t" && minor >= 31,
    };
    let is_bad = |options: &Value| {
        !is_allowed(options.text(&["type"]))
            || !options.text(&["user"]).is_empty()
            || !options.text(&["role"]).is_empty()
    };
    let of_pod = &pod["spec"]["securityContext"]["seLinuxOptions"];
    let names = bad(pod, |c| is_bad(&c["securityContext"]["seLinuxOptions"]));
    let who = setters(is_bad(of_pod), &names);
    if who.is_empty() {
        return None;
    }
    let all = || containers(pod).map(|c| &c["securityContext"]["seLinuxOptions"]).chain([of_pod]);
    let types: BTreeSet<String> =
        all().map(|o| o.text(&["type"])).filter(|t| !is_allowed(t)).map(String::from).collect();
    let mut what = Vec::new();
    if !types.is_empty() {
        what.push(format!("{} {}", plural("type", types.len()), quoted(&types)));
    }
    for field in ["user", "role"] {
        if all().any(|o| !o.text(&[field]).is_empty()) {
            what.push(format!("{field} may not be set"));
        }
    }
    let detail = format!("{who} set forbidden securityContext.seLinuxOptions: {}", what.join("; "));
    Some(("seLinuxOptions".into(), detail))
}

fn seccomp_type(holder: &Value) -> Option<&str> {
    holder.field(&["securityContext", "seccompProfile", "type"]).and_then(Value::as_str)
}

fn is_bad_seccomp(holder: &Value) -> bool {
    seccomp_type(holder).is_some_and(|kind| !matches!(kind, "Localhost" | "RuntimeDefault"))
}

fn seccomp_baseline(pod: &Value) -> Option<(String, String)> {
    let names = bad(pod, is_bad_seccomp);
    let who = setters(is_bad_seccomp(&pod["spec"]), &names);
    let holders = containers(pod).chain([&pod["spec"]]);
    let kinds: BTreeSet<String> =
        holders.filter(|h| is_bad_seccomp(h)).filter_map(seccomp_type).map(String::from).collect();
    (!who.is_empty()).then(|| {
        let detail = format!("{who} must not set securityContext.seccompProfile.type to {}", quoted(&kinds));
        ("seccompProfile".into(), detail)
    })
}

fn seccomp_restricted(pod: &Value) -> Option<(String, String)> {
    if let Some(found) = seccomp_baseline(pod) {
        return Some(found);
    }
    let names = bad(pod, |c| seccomp_type(c).is_none() && seccomp_type(&pod["spec"]).is_none());
    (!names.is_empty()).then(|| {
        let detail = format!(
            "pod or {} must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\"",
            named(&names)
        );
        ("seccompProfile".into(), detail)
    })
}

/// The safe sysctls, each with the minor version from which it is allowed.
const SAFE_SYSCTLS: [(&str, u32); 14] = [
    ("kernel.shm_rmid_forced", 0),
    ("net.ipv4.ip_local_port_range", 0),
    ("net.ipv4.tcp_syncookies", 0),
    ("net.ipv4.ping_group_range", 0),
    ("net.ipv4.ip_unprivileged_port_start", 0),
    ("net.ipv4.ip_local_reserved_ports", 27),
    ("net.ipv4.tcp_keepalive_time", 29),
    ("net.ipv4.tcp_fin_timeout", 29),
    ("net.ipv4.tcp_keepalive_intvl", 29),
    ("net.ipv4.tcp_keepalive_probes", 29),
    ("net.ipv4.tcp_rmem", 32),
    ("net.ipv4.tcp_wmem", 32),
    ("net.ipv4.tcp_slow_start_after_idle", 37),
    ("net.ipv4.tcp_notsent_lowat", 37),
];

fn sysctls(pod: &Value, minor: u32) -> Option<(String, String)> {
    let set = pod.list(&["spec", "securityContext", "sysctls"]).iter().map(|s| s.text(&["name"]));
    let is_safe = |name: &str| SAFE_SYSCTLS.iter().any(|(safe, since)| *safe == name && minor >= *since);
    let bad: Vec<&str> = set.filter(|name| !is_safe(name)).collect();
    (!bad.is_empty()).then(|| ("forbidden sysctls".into(), bad.join(", ")))
}

fn windows_host_process(pod: &Value) -> Option<(String, String)> {
    let field = ["securityContext", "windowsOptions", "hostProcess"];
    let who = setters(pod["spec"].flag(&field), &bad(pod, |c| c.flag(&field)));
    (!who.is_empty())
        .then(|| ("hostProcess".into(), format!("{who} must not set securityContext.windowsOptions.hostProcess=true")))
}

fn privilege_escalation(pod: &Value) -> Option<(String, String)> {
    let names = bad(pod, |c| c["securityContext"]["allowPrivilegeEscalation"] != false);
    (!names.is_empty()).then(|| {
        let detail = format!("{} must set securityContext.allowPrivilegeEscalation=false", named(&names));
        ("allowPrivilegeEscalation != false".into(), detail)
    })
}

fn restricted_volumes(pod: &Value) -> Option<(String, String)> {
    const ALLOWED: [&str; 9] = [
        "configMap",
        "csi",
        "downwardAPI",
        "emptyDir",
        "ephemeral",
        "image",
        "persistentVolumeClaim",
        "projected",
        "secret",
    ];
    let kind = |v: &Value| v.as_object().and_then(|v| v.keys().find(|k| *k != "name").cloned());
    let volumes = pod.list(&["spec", "volumes"]).iter().map(|v| (v, kind(v).unwrap_or_else(|| "unknown".into())));
    let bad: Vec<_> = volumes.filter(|(_, kind)| !ALLOWED.contains(&kind.as_str())).collect();
    let names: Vec<String> = bad.iter().map(|(v, _)| v.text(&["name"]).to_owned()).collect();
    let kinds: BTreeSet<String> = bad.into_iter().map(|(_, kind)| kind).collect();
    (!names.is_empty()).then(|| {
        let detail = format!(
            "{} {} {} {} {}",
            plural("volume", names.len()),
            quoted(&names),
            uses(names.len()),
            plural("restricted volume type", kinds.len()),
            quoted(&kinds)
        );
        ("restricted volume types".into(), detail)
    })
}

fn run_as_non_root(pod: &Value) -> Option<(String, String)> {
    const FIELD: [&str; 2] = ["securityContext", "runAsNonRoot"];
    let set = |holder: &Value| holder.field(&FIELD).and_then(Value::as_bool);
    let reason = "runAsNonRoot != true".to_owned();
    let who = setters(set(&pod["spec"]) == Some(false), &bad(pod, |c| set(c) == Some(false)));
    if !who.is_empty() {
        return Some((reason, format!("{who} must not set securityContext.runAsNonRoot=false")));
    }
    let names = bad(pod, |c| set(c).is_none() && set(&pod["spec"]).is_none());
    (!names.is_empty())
        .then(|| (reason, format!("pod or {} must set securityContext.runAsNonRoot=true", named(&names))))
}

fn run_as_user(pod: &Value) -> Option<(String, String)> {
    let is_root = |holder: &Value| holder.number(&["securityContext", "runAsUser"]) == Some(0);
    let who = setters(is_root(&pod["spec"]), &bad(pod, is_root));
    (!who.is_empty()).then(|| ("runAsUser=0".into(), format!("{who} must not set runAsUser=0")))
}
