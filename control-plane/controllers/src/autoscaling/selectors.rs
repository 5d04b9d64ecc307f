//! Tracks which autoscalers select which pods, because two autoscalers must not scale the same pod.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use api_client::{Label, ObjectKey, SelectorIndex};
use api_machinery::LabelSelector;
use component_helpers::Operator;
use k8s_openapi::api::core::v1::Pod;

use crate::support::Meta;

/// The label selector for the pods of each HorizontalPodAutoscaler's scale target, keyed by the autoscaler.
#[derive(Default)]
pub(super) struct Selectors {
    by_scaler: HashMap<ObjectKey, LabelSelector>,
    index: SelectorIndex,
}

impl Selectors {
    pub(super) fn insert(&mut self, scaler: &ObjectKey, selector: LabelSelector) {
        self.index.set(scaler, Some(&required(&selector)));
        self.by_scaler.insert(scaler.clone(), selector);
    }

    pub(super) fn remove(&mut self, scaler: &ObjectKey) {
        self.index.set(scaler, None);
        self.by_scaler.remove(scaler);
    }

    /// Returns the keys of the autoscalers whose target's selector matches any of the pods.
    pub(super) fn selecting(&self, pods: &[Arc<Pod>]) -> Vec<String> {
        let mut found = BTreeSet::new();
        for pod in pods {
            let candidates = self.index.candidates(pod.namespace(), pod.labels()).into_iter();
            found.extend(candidates.filter(|scaler| self.by_scaler[&**scaler].matches(pod.labels())));
        }
        found.iter().map(ToString::to_string).collect()
    }
}

/// Returns the labels, with their values, that every pod which matches `selector` must have.
pub(super) fn required(selector: &LabelSelector) -> Vec<Label<'_>> {
    let requirements = selector.requirements().iter();
    let equalities = requirements.filter_map(|r| match (r.operator(), r.values()) {
        (Operator::In | Operator::Equals, [value]) => Some((r.key(), value.as_str())),
        _ => None,
    });
    equalities.collect()
}
