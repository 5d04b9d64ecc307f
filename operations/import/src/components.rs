//! Lists the add-ons of k3s and kubeadm, says for each whether Xebec has a built-in replacement, and recognizes the objects that belong to
//! each.

use api_machinery::{ObjectExt, is_mirror};
use serde_json::Value;

/// An add-on of the source cluster, which gets one paragraph in the import report.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Component {
    pub name: &'static str,
    /// Whether Xebec has a built-in replacement for the add-on.
    pub is_replaced: bool,
    pub advice: &'static str,
}

const fn replaced(name: &'static str, advice: &'static str) -> Component {
    Component { name, is_replaced: true, advice }
}

const fn lacking(name: &'static str, advice: &'static str) -> Component {
    Component { name, is_replaced: false, advice }
}

const RETIRED_LATER: &str = "It keeps running. When all nodes run Xebec, `xebec migrate addons` retires it.";

static COREDNS: Component = replaced(
    "CoreDNS",
    "It keeps running. `xebec migrate addons` can retire it later, unless Cilium, Calico or kube-router needs its pods.",
);
static KUBE_PROXY: Component = replaced("kube-proxy", RETIRED_LATER);
static FLANNEL: Component = replaced(
    "flannel",
    "Runs on. When all nodes run Xebec, delete it, set --network-backend=vxlan, and reboot the nodes.",
);
static K3S_NETWORK: Component = replaced(
    "flannel and kube-proxy of k3s",
    "End with k3s on each node. Pods of old and new nodes do not reach each other meanwhile.",
);
static SERVICE_LB: Component =
    replaced("ServiceLB", "Xebec serves LoadBalancer Services without pods. `xebec migrate addons` deletes these.");
static METRICS_SERVER: Component = replaced("metrics-server", RETIRED_LATER);
static LOCAL_PATH: Component = replaced("local-path", RETIRED_LATER);
static LOCAL_PATH_DATA: Component = replaced(
    "local-path's data",
    "Stay in use where they are, and are not copied. `xebec migrate` guards them against k3s-uninstall.sh.",
);
static HELM_CHARTS: Component = replaced(
    "HelmCharts",
    "Xebec adopts their releases as they are. To apply later changes, it needs the program helm on every master.",
);
static STATIC_PODS: Component = lacking(
    "Static pods",
    "Leave their manifests in place: `xebec migrate node` copies them. --api-vip can replace kube-vip later.",
);
static VOLUMES: Component = lacking(
    "In-tree cloud volumes",
    "Xebec does not translate them to CSI: first recreate these PersistentVolumes with `spec.csi`.",
);

const MIGRATED_TO_CSI: [&str; 7] = [
    "awsElasticBlockStore",
    "azureDisk",
    "azureFile",
    "cinder",
    "gcePersistentDisk",
    "portworxVolume",
    "vsphereVolume",
];

/// Returns the add-on that an object belongs to, and the text under which the report shows the object.
pub fn find(resource: &str, object: &Value) -> Option<(&'static Component, String)> {
    let has = |annotation| object.annotation(annotation).is_some();
    let component = match (resource, object.namespace(), object.name()) {
        ("deployments", "kube-system", "coredns") => &COREDNS,
        ("deployments", _, "metrics-server") => &METRICS_SERVER,
        ("deployments", _, "local-path-provisioner") => &LOCAL_PATH,
        ("daemonsets", "kube-system", "kube-proxy") => &KUBE_PROXY,
        ("daemonsets", _, name) if name.starts_with("kube-flannel") => &FLANNEL,
        ("daemonsets", _, name) if name.starts_with("svclb-") => &SERVICE_LB,
        ("nodes", ..) if has("k3s.io/node-args") && has("flannel.alpha.coreos.com/backend-type") => &K3S_NETWORK,
        ("pods", ..) if is_mirror(object) && object.label("tier") != Some("control-plane") => &STATIC_PODS,
        ("helmcharts.helm.cattle.io", ..) => &HELM_CHARTS,
        ("persistentvolumes", ..) if MIGRATED_TO_CSI.iter().any(|source| object.field(&["spec", source]).is_some()) => {
            &VOLUMES
        }
        ("persistentvolumes", ..) if object.annotation("pv.kubernetes.io/provisioned-by")?.contains("local-path") => {
            let path = ["hostPath", "local"].map(|source| object.text(&["spec", source, "path"])).concat();
            return Some((&LOCAL_PATH_DATA, path.rsplit_once('/')?.0.to_owned()));
        }
        _ => return None,
    };
    Some((component, kind_and_name(object)))
}

pub(crate) fn kind_and_name(object: &Value) -> String {
    let name = format!("{}/{}", object.namespace(), object.name());
    format!("{} {}", object.kind(), name.trim_start_matches('/'))
}
