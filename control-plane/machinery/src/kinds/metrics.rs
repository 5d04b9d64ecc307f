//! The kinds of `metrics.k8s.io`, which report the resource usage of nodes and pods. They are served from the node agents' metrics and
//! never stored.

use features::{Features, KubernetesVersion};

use super::row::{cluster, namespaced};
use crate::kind::{Kind, Verb, Verbs};

const METRICS: &str = "metrics.k8s.io";

pub(super) fn kinds(features: Features) -> Vec<Kind> {
    let versions: &[&str] =
        if features.version() >= KubernetesVersion::V1_37 { &["v1", "v1beta1"] } else { &["v1beta1"] };
    vec![
        read_only(cluster(METRICS, "NodeMetrics", "nodes"), versions),
        read_only(namespaced(METRICS, "PodMetrics", "pods"), versions),
    ]
}

fn read_only(kind: Kind, versions: &[&'static str]) -> Kind {
    let verbs = Verbs::of(&[Verb::Get, Verb::List]);
    let mut kind = kind.not_stored(verbs).versions(versions, "v1beta1");
    kind.singular = "".into();
    kind
}
