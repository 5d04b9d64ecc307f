//! Topology spread constraints, prepared.
//!
//! Upstream: `pkg/scheduler/framework/plugins/podtopologyspread/common.go`.

use corev1_helpers::Labels;
use k8s_openapi::api::core::v1::TopologySpreadConstraint;

use crate::selector::Selector;

/// One constraint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Constraint {
    pub topology_key: String,
    pub max_skew: i64,
    pub min_domains: i64,
    /// Rules nodes out, in place of making them less liked.
    pub is_hard: bool,
    pub selector: Selector,
    /// Whether only nodes count that the pod's node affinity allows.
    pub honors_affinity: bool,
    /// Whether only nodes count whose taints the pod tolerates.
    pub honors_taints: bool,
}

impl Constraint {
    /// `labels` are those of the pod: `matchLabelKeys` names some of them.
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

    /// A constraint that pods without their own may get.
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
