//! Finds what blocks a change of the Kubernetes version: machines that do not support a higher version, and objects that a lower version
//! does not support.

use api_machinery::versions::Change;
use api_machinery::{Kind, KindTable, ObjectExt, parse_stored};
use bytes::Bytes;
use cluster_settings::ClusterSettings;
use features::{Features, KubernetesVersion};
use raft_store::{Error, KeyRange, RangeRequest, Store};
use serde_json::Value;

use crate::{version, versions};

pub(crate) const NODES: &str = "/registry/minions/";
const KUBELET_VERSION: [&str; 3] = ["status", "nodeInfo", "kubeletVersion"];
/// The signer of the ClusterTrustBundle that a controller keeps for the API server's CA.
const API_SERVER_SIGNER: &str = "kubernetes.io/kube-apiserver-serving";
/// The maximum number of objects that one range request reads from the store.
const PAGE: i64 = 200;
/// The maximum number of obstacles to a version change that are listed by name. The rest are only counted.
const MAX_NAMED: usize = 50;

/// The obstacles to a change of the Kubernetes version that were found.
#[derive(Default)]
struct Found {
    named: Vec<String>,
    further: usize,
}

impl Found {
    fn add(&mut self, obstacle: Option<String>) {
        if self.named.len() < MAX_NAMED {
            self.named.extend(obstacle);
        } else {
            self.further += usize::from(obstacle.is_some());
        }
    }

    fn lines(mut self) -> Vec<String> {
        let further = (self.further > 0).then(|| format!("and {} more", self.further));
        self.named.extend(further);
        self.named
    }
}

/// Returns one message for each master and each node whose version is not compatible with the Kubernetes version `to`.
pub(super) async fn machines(store: &Store, to: KubernetesVersion) -> Result<Vec<String>, Error> {
    let (mut found, needed) = (Found::default(), version::first_with(to));
    for master in super::members(store) {
        let has = versions::of(store, &master)?.filter(|has| *has < needed);
        found.add(has.map(|has| format!("master {master} runs Xebec {has}, and needs {needed}")));
    }
    each(store, NODES, |node| {
        let why = node_obstacle(node.text(&KUBELET_VERSION), to);
        found.add(why.map(|why| format!("node {} {why}", node.name())));
    })
    .await?;
    Ok(found.lines())
}

/// Returns the reason why a node that reports the version `reported` cannot be in a cluster of the Kubernetes version `to`, or `None` if it
/// can. A Xebec agent adopts the cluster's version, and so must be new enough to support it. A kubelet may be older than the cluster, but
/// not newer.
fn node_obstacle(reported: &str, to: KubernetesVersion) -> Option<String> {
    let needed = version::first_with(to);
    if let Some(has) = version::in_git_version(reported) {
        return (has < needed).then(|| format!("runs Xebec {has}, and needs {needed}"));
    }
    let minor: u32 = reported.split('.').nth(1)?.parse().ok()?;
    (minor > to.minor()).then(|| format!("runs the kubelet {reported}, which is newer than {to}"))
}

/// Returns a message for each stored object that stands in the way of lowering the cluster's Kubernetes version from `from` to that of the
/// settings `lowered`. These are the objects that the lower version would hide, or whose spec it could not fulfil.
pub(super) async fn objects(
    store: &Store,
    lowered: &ClusterSettings,
    from: KubernetesVersion,
) -> Result<Vec<String>, Error> {
    let (from, to) = (lowered.feature_gates.features(from), lowered.features());
    let (mut found, table) = (Found::default(), KindTable::of(from));
    // Secrets are encrypted, and Events expire. No version adds a field to either.
    let kinds = table.iter();
    for kind in kinds.filter(|kind| !["Secret", "Event"].contains(&&*kind.kind)) {
        if let Some(prefix) = kind.storage_list_prefix(None) {
            each(store, &prefix, |object| {
                found.add(object_obstacle(kind, object, from, to));
            })
            .await?;
        }
    }
    Ok(found.lines())
}

fn object_obstacle(kind: &Kind, object: &Value, from: Features, to: Features) -> Option<String> {
    let version = to.version();
    let why = if kind.is_served(to) {
        let Change { lost_fields: mut fields, sysctls } = Change::of(kind, object, from, to);
        // Nodes and Pod Security would reject each new pod with such a sysctl.
        let newer = sysctls.iter().filter(|name| node::is_safe_only_after(name, version));
        fields.extend(newer.map(|name| format!("the safe sysctl {name}")));
        (!fields.is_empty()).then(|| format!("{version} lacks {}", fields.join(", ")))?
    } else {
        (!is_made_by_xebec(kind, object)).then(|| format!("{version} lacks this kind"))?
    };
    Some(match object.namespace() {
        "" => format!("{} {}: {why}", kind.kind, object.name()),
        namespace => format!("{} {namespace}/{}: {why}", kind.kind, object.name()),
    })
}

/// Returns whether a controller or a node creates this object, and would create it again. Such an object does not block a downgrade of the
/// Kubernetes version. This is true of every PodCertificateRequest, because the downgrade is blocked by the pod that asks for the
/// certificate instead.
fn is_made_by_xebec(kind: &Kind, object: &Value) -> bool {
    match &*kind.kind {
        "ClusterTrustBundle" => object.text(&["spec", "signerName"]) == API_SERVER_SIGNER,
        "PodCertificateRequest" => true,
        _ => false,
    }
}

/// Calls `visit` with each object below `prefix`.
pub(crate) async fn each(store: &Store, prefix: &str, mut visit: impl FnMut(&Value)) -> Result<(), Error> {
    let mut range = KeyRange::prefix(Bytes::from(prefix.to_owned()));
    loop {
        let request = RangeRequest { range: range.clone(), limit: PAGE, ..RangeRequest::default() };
        let page = store.range(request).await?;
        let objects = page.kvs.iter().filter_map(|kv| parse_stored(&kv.value));
        objects.for_each(|object| visit(&object));
        match page.kvs.last().filter(|_| page.more) {
            Some(last) => range.key = [&last.key[..], b"\0"].concat().into(),
            None => return Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn old_agents_block_a_kubernetes_upgrade_and_newer_kubelets_block_a_downgrade() {
        let (old, new) = (KubernetesVersion::V1_36, KubernetesVersion::V1_37);
        for (reported, to, is_obstacle) in [
            ("v1.36.0+xebec.0.4.0", new, true),
            ("v1.36.0+xebec.0.5.0", new, false),
            ("v1.37.0+xebec.0.5.0", old, false),
            ("v1.35.2+k3s1", new, false),
            ("v1.37.1+k3s1", old, true),
            ("", old, false),
        ] {
            let found = node_obstacle(reported, to);
            assert_eq!(found.is_some(), is_obstacle, "{reported} to {to}");
        }
    }

    #[test]
    fn kubernetes_downgrade_is_blocked_only_by_newer_fields_and_kinds_that_users_chose_to_use() {
        let volume =
            json!({"name": "v", "projected": {"sources": [{"clusterTrustBundle": {"name": "a", "path": "b"}}]}});
        let with_sysctl =
            |name: &str| json!({"spec": {"securityContext": {"sysctls": [{"name": name, "value": "1"}]}}});
        let with_policy = |policy: &str| json!({"spec": {"securityContext": {"seLinuxChangePolicy": policy}}});
        #[rustfmt::skip]
        let cases = [
            ("", "Pod", with_sysctl("net.ipv4.tcp_notsent_lowat"), Some("Pod a: 1.36 lacks the safe sysctl net.ipv4.tcp_notsent_lowat")),
            ("", "Pod", with_sysctl("net.ipv4.tcp_syncookies"), None),
            ("apps", "Deployment", json!({"spec": {"template": with_policy("MountOption")}}), Some("spec.template.spec.securityContext.seLinuxChangePolicy")),
            ("", "Pod", with_policy("Recursive"), None),
            ("apps", "Deployment", json!({"spec": {"template": with_sysctl("net/ipv4/tcp_slow_start_after_idle")}}), Some("tcp_slow_start_after_idle")),
            ("certificates.k8s.io", "ClusterTrustBundle", json!({"spec": {"trustBundle": "x"}}), Some("ClusterTrustBundle a: 1.36 lacks this kind")),
            ("certificates.k8s.io", "ClusterTrustBundle", json!({"spec": {"signerName": API_SERVER_SIGNER}}), None),
            ("", "Pod", json!({"spec": {"volumes": [volume]}}), Some("clusterTrustBundle")),
            ("", "Pod", json!({"spec": {"containers": [{"name": "a"}]}}), None),
            ("", "Node", json!({"status": {"nodeInfo": {"runningInUserNamespace": false}}}), None),
            ("autoscaling", "HorizontalPodAutoscaler", json!({"apiVersion": "autoscaling/v2", "spec": {"minReplicas": 0}}), Some("minReplicas")),
        ];
        let [old, new] = [KubernetesVersion::V1_36, KubernetesVersion::V1_37].map(Features::of);
        let table = KindTable::of(new);
        for (group, kind, mut object, expected) in cases {
            object["metadata"] = json!({"name": "a"});
            let found = object_obstacle(table.kind(group, kind).unwrap(), &object, new, old);
            match (found, expected) {
                (Some(found), Some(part)) => assert!(found.contains(part), "{found}"),
                (found, _) => assert_eq!(found.as_deref(), expected, "{object}"),
            }
        }
    }
}
