//! The terms of pod affinity and anti-affinity, parsed for matching.
//!
//! Upstream: `pkg/scheduler/framework/types.go`.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::PodAffinityTerm;

use crate::namespaces::Namespaces;
use crate::pod_info::PodInfo;
use crate::selections::Selects;
use crate::selector::Selector;

/// A parsed pod affinity term: the pods that it selects, and its topology key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Term {
    pub topology_key: String,
    pub selector: Selector,
    namespaces: BTreeSet<String>,
    namespace_selector: Selector,
}

impl Term {
    /// Parses a pod affinity term. `namespace` is that of the pod that has the term.
    pub fn new(term: &PodAffinityTerm, namespace: &str) -> Self {
        let named = term.namespaces.iter().flatten().cloned();
        let mut namespaces: BTreeSet<String> = named.collect();
        if namespaces.is_empty() && term.namespace_selector.is_none() {
            namespaces.insert(namespace.to_owned());
        }
        Self {
            topology_key: term.topology_key.clone(),
            selector: Selector::of(term.label_selector.as_ref()),
            namespaces,
            namespace_selector: Selector::of(term.namespace_selector.as_ref()),
        }
    }

    pub fn selects(&self, pod: &PodInfo, namespaces: &Namespaces) -> bool {
        let namespace = &pod.key.namespace;
        let there =
            self.namespaces.contains(namespace) || self.namespace_selector.matches(namespaces.labels(namespace));
        there && self.selector.matches(pod.labels())
    }

    /// Returns the namespaces that this pod affinity term currently selects.
    pub fn scope(&self, namespaces: &Namespaces) -> Scope {
        if self.namespace_selector.selects_everything() {
            return Scope::All;
        }
        let mut named = self.namespaces.clone();
        named.extend(namespaces.selected(&self.namespace_selector));
        Scope::Named(named)
    }
}

impl Selects for Term {
    fn selector(&self) -> &Selector {
        &self.selector
    }
}

/// A set of namespaces: all of them, or those that are named.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Scope {
    All,
    Named(BTreeSet<String>),
}

impl Scope {
    pub fn contains(&self, namespace: &str) -> bool {
        match self {
            Self::All => true,
            Self::Named(names) => names.contains(namespace),
        }
    }
}

/// An inter-pod affinity or anti-affinity term of a pod that is already on a node, with the term's weight.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct WeightedTerm {
    pub term: Term,
    /// The term's weight, which is negative for anti-affinity. `None` for a required affinity term.
    pub weight: Option<i64>,
}

impl Selects for WeightedTerm {
    fn selector(&self) -> &Selector {
        &self.term.selector
    }
}
