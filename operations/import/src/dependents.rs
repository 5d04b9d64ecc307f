//! Recognizes the objects that stop working without k3s or the kubelet's process, and says what to change in each.

use std::collections::BTreeSet;

use api_machinery::ObjectExt;
use node_network::CustomDns;
use serde_json::Value;

const SOCKET: &str =
    "Replace the socket of k3s' containerd with DATA_DIR/agent/containerd/containerd.sock when the nodes move";
const CONTAINERD: &str =
    "Replace the directory of k3s' containerd with DATA_DIR/agent/containerd/root when the nodes move";
const CNI: &str = "Replace k3s' CNI directories when the nodes move; with --network-backend=none they are /etc/cni/net.d and /opt/cni/bin";
const KUBELET: &str = "Replace the directory of k3s' kubelet with /var/lib/kubelet when the nodes move";
const OTHER_PATH: &str = "Xebec neither reads nor updates k3s' files. Replace their paths with those in docs/k3s.md, unless they hold your own data";
const PLAN: &str = "Delete the Plans that upgrade k3s before you move, and use `xebec upgrade`. Their Jobs would fail, and can leave nodes cordoned";
const LONGHORN: &str =
    "Set csi.kubeletRootDir=/var/lib/kubelet in Longhorn's chart before you move, or it cannot deploy its CSI driver";
const DNS: &str = "Keep CoreDNS, or remove each acl and each forward over TLS that docs/dns.md does not describe. Xebec's DNS answers their names with SERVFAIL";
const TAINT: &str = "Label these nodes node.kubernetes.io/exclude-from-external-load-balancers, unless they may serve load balancers. Their taints do not keep Xebec's off";

/// The files and directories of k3s.
const ROOTS: [&str; 4] = ["/run/k3s", "/var/lib/rancher/k3s", "/etc/rancher/k3s", "/usr/local/bin/k3s"];
/// The directories above [`ROOTS`]. They count only as host paths, because Rancher's other programs use them too.
const PARENTS: [&str; 2] = ["/var/lib/rancher", "/etc/rancher"];
/// The paths below [`ROOTS`] that have advice of their own. The volumes of local-path need none, because they stay in use.
const PATHS: [(&str, Option<&str>); 7] = [
    ("/run/k3s/containerd", Some(SOCKET)),
    ("/var/lib/rancher/k3s/agent/containerd", Some(CONTAINERD)),
    ("/var/lib/rancher/k3s/agent/etc/cni", Some(CNI)),
    ("/var/lib/rancher/k3s/agent/kubelet", Some(KUBELET)),
    ("/var/lib/rancher/k3s/data/cni", Some(CNI)),
    ("/var/lib/rancher/k3s/data/current/bin", Some(CNI)),
    ("/var/lib/rancher/k3s/storage", None),
];
/// The kinds that create objects from a template. The report names the owner, since that is where the change belongs.
const WORKLOADS: [&str; 6] = ["CronJob", "DaemonSet", "Deployment", "Job", "ReplicaSet", "StatefulSet"];

/// Returns the changes that an object needs. They never quote the object, which may hold passwords.
pub(crate) fn changes(resource: &str, object: &Value) -> BTreeSet<&'static str> {
    let mut changes = BTreeSet::new();
    let owners = object.list(&["metadata", "ownerReferences"]);
    let has_template = owners.iter().any(|owner| WORKLOADS.contains(&owner.kind()));
    match (resource, object.name()) {
        ("pods" | "replicasets" | "jobs", _) if has_template => {}
        // These only describe paths, or are k3s' own records.
        ("customresourcedefinitions" | "addons.k3s.cattle.io" | "etcdsnapshotfiles.k3s.cattle.io", _)
        | ("configmaps", "k3s-etcd-snapshots") => {}
        ("configmaps", _) => find_paths(&object["data"], &mut changes),
        _ => find_paths(&object["spec"], &mut changes),
    }
    if resource == "configmaps" && !CustomDns::of(object).rejections.is_empty() {
        changes.insert(DNS);
    }
    if resource == "nodes" && repels_service_lb(object) {
        changes.insert(TAINT);
    }
    if resource == "plans.upgrade.cattle.io" && object.text(&["spec", "upgrade", "image"]).contains("k3s-upgrade") {
        changes.insert(PLAN);
    }
    if resource == "deployments"
        && object.name() == "longhorn-driver-deployer"
        && !object.list(&["spec", "template", "spec", "containers"]).iter().any(has_kubelet_directory)
    {
        changes.insert(LONGHORN);
    }
    changes
}

/// Returns whether a node of k3s has a lasting taint that the pods of its ServiceLB do not tolerate.
fn repels_service_lb(node: &Value) -> bool {
    const TOLERATED: [&str; 3] =
        ["CriticalAddonsOnly", "node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master"];
    let repels = |taint: &Value| {
        let key = taint.text(&["key"]);
        taint["effect"] != "PreferNoSchedule" && !TOLERATED.contains(&key) && !key.starts_with("node.kubernetes.io/")
    };
    node.text(&["status", "nodeInfo", "kubeletVersion"]).contains("+k3s")
        && node.list(&["spec", "taints"]).iter().any(repels)
}

/// Searches every string, because paths are also in scripts and in the values of charts.
fn find_paths(value: &Value, changes: &mut BTreeSet<&'static str>) {
    if PARENTS.contains(&value.text(&["hostPath", "path"]).trim_end_matches('/')) {
        changes.insert(OTHER_PATH);
    }
    match value {
        Value::Array(items) => items.iter().for_each(|item| find_paths(item, changes)),
        Value::Object(fields) => fields.values().for_each(|field| find_paths(field, changes)),
        Value::String(text) => {
            for (at, _) in ROOTS.into_iter().flat_map(|root| text.match_indices(root)) {
                let known = PATHS.into_iter().find(|(path, _)| text[at..].starts_with(*path));
                changes.extend(known.map_or(Some(OTHER_PATH), |(_, change)| change));
            }
        }
        _ => {}
    }
}

fn has_kubelet_directory(container: &Value) -> bool {
    let is_set = |variable: &Value| !variable.text(&["value"]).is_empty() || variable.get("valueFrom").is_some();
    let mut variables = container.list(&["env"]).iter();
    let words = container.list(&["command"]).iter().chain(container.list(&["args"]));
    variables.any(|variable| variable.text(&["name"]) == "KUBELET_ROOT_DIR" && is_set(variable))
        || words.filter_map(Value::as_str).any(|word| word.starts_with("--kubelet-root-dir"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_objects_that_depend_on_k3s_need_changes() {
        let pod = |owner: &str, path: &str| json!({"metadata": {"ownerReferences": [{"kind": owner}]}, "spec": {"volumes": [{"hostPath": {"path": path}}]}});
        let plan = |image: &str| json!({"spec": {"upgrade": {"image": image}}});
        let longhorn = |container: Value| json!({"metadata": {"name": "longhorn-driver-deployer"}, "spec": {"template": {"spec": {"containers": [container]}}}});
        let variable = |value: &str| json!({"env": [{"name": "KUBELET_ROOT_DIR", "value": value}]});
        let dns = |name: &str, text: &str| json!({"metadata": {"namespace": "kube-system", "name": name}, "data": {"a.server": text}});
        let node = |key: &str| json!({"spec": {"taints": [{"key": key, "effect": "NoSchedule"}]}, "status": {"nodeInfo": {"kubeletVersion": "v1.36.1+k3s1"}}});
        let script = "cp /var/lib/rancher/k3s/storage/a /var/lib/rancher/k3s/server/manifests";
        for (resource, object, expected) in [
            ("pods", pod("Node", "/var/run/k3s/containerd/containerd.sock"), Some(SOCKET)),
            ("pods", pod("DaemonSet", "/run/k3s/containerd"), None),
            ("pods", pod("Node", "/var/lib/rancher/k3s/storage/a"), None),
            ("pods", pod("Node", "/var/log"), None),
            ("pods", pod("Node", "/var/lib/rancher"), Some(OTHER_PATH)),
            ("pods", pod("Node", "/etc/rancher/"), Some(OTHER_PATH)),
            ("pods", pod("Node", "/var/lib/rancher/longhorn"), None),
            ("configmaps", json!({"data": {"script": script}}), Some(OTHER_PATH)),
            ("configmaps", dns("coredns-custom", "corp { acl { block } }"), Some(DNS)),
            ("configmaps", dns("coredns-custom", "corp { forward . tls://192.0.2.1 }"), None),
            ("nodes", node("edge"), Some(TAINT)),
            ("nodes", node("CriticalAddonsOnly"), None),
            ("configmaps", dns("other", "corp { acl { block } }"), None),
            ("addons.k3s.cattle.io", json!({"spec": {"source": "/var/lib/rancher/k3s/server/manifests/a"}}), None),
            ("plans.upgrade.cattle.io", plan("rancher/k3s-upgrade"), Some(PLAN)),
            ("plans.upgrade.cattle.io", plan("ubuntu"), None),
            ("deployments", longhorn(json!({})), Some(LONGHORN)),
            ("deployments", longhorn(variable("")), Some(LONGHORN)),
            ("deployments", longhorn(variable("/var/lib/kubelet")), None),
            ("deployments", longhorn(variable("/var/lib/rancher/k3s/agent/kubelet")), Some(KUBELET)),
            ("deployments", longhorn(json!({"args": ["--kubelet-root-dir=/var/lib/kubelet"]})), None),
        ] {
            assert_eq!(changes(resource, &object), BTreeSet::from_iter(expected), "{object}");
        }
    }
}
