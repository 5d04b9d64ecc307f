//! Topology spread constraints, parsed for the scheduler's plugins.
//!
//! Upstream: `pkg/scheduler/framework/plugins/podtopologyspread/common.go`.

use corev1_helpers::Labels;
use k8s_openapi::api::core::v1::TopologySpreadConstraint;

use crate::selector::Selector;

/// A parsed topology spread constraint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Constraint {
    pub topology_key: String,
    pub max_skew: i64,
    pub min_domains: i64,
    /// Whether the constraint filters nodes out (`DoNotSchedule`) instead of only lowering their score.
    pub is_hard: bool,
    pub selector: Selector,
    /// Whether only nodes that match the pod's node affinity are counted.
    pub honors_affinity: bool,
    /// Whether only nodes whose taints the pod tolerates are counted.
    pub honors_taints: bool,
}

impl Constraint {
    /// Parses a pod's constraint. `labels` are the pod's labels, which `matchLabelKeys` refers to.
    pub fn new(constraint: &TopologySpreadConstraint, labels: &Labels) -> Self {
        let keys = constraint.match_label_keys.iter().flatten();
        let own = Selector::equal(keys.filter_map(|key| labels.get_key_value(key)));
        let selector = Selector::of(constraint.label_selector.as_ref());
        Self {
            topology_key: constraint.topology_key.clone(),
            max_skew: constraint.max_skew.into(),
            min_domains: constraint.min_domains.unwrap_or(1).into(),
            is_hard: constraint.when_unsatisfiable == "DoNotSchedule",
            selector: selector.and(&own),
            honors_affinity: constraint.node_affinity_policy.as_deref() != Some("Ignore"),
            honors_taints: constraint.node_taints_policy.as_deref() == Some("Honor"),
        }
    }

    /// Creates a default constraint, for pods that have none of their own.
    pub fn default_for_all(topology_key: &str, max_skew: i64, is_hard: bool) -> Self {
        Self {
            topology_key: topology_key.to_owned(),
            max_skew,
            min_domains: 1,
            is_hard,
            selector: Selector::default(),
            honors_affinity: true,
            honors_taints: false,
        }
    }
}
