//! The kinds of `metrics.k8s.io`, which report the resource usage of nodes and pods. They are served from the node agents' metrics and
//! never stored.

use super::row::{cluster, namespaced};
use crate::kind::{Kind, Verb, Verbs};

const METRICS: &str = "metrics.k8s.io";

pub(super) fn kinds() -> Vec<Kind> {
    vec![
        read_only(cluster(METRICS, "NodeMetrics", "nodes")),
        read_only(namespaced(METRICS, "PodMetrics", "pods")),
    ]
}

fn read_only(kind: Kind) -> Kind {
    let verbs = Verbs::of(&[Verb::Get, Verb::List]);
    let mut kind = kind.not_stored(verbs).versions(&["v1beta1"], "v1beta1");
    kind.singular = "".into();
    kind
}
