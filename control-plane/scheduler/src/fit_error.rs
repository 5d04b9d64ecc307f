//! The user-facing explanation of why a pod fits on no node.
//!
//! Upstream: `pkg/scheduler/framework/types.go`.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster_events::ClusterEvents;
use crate::filters::Diagnosis;
use crate::framework::{Reason, Rejection};
use crate::plugins::FILTERS;
use crate::pod_info::PodInfo;

/// The reasons why the scheduler found no node for a pod.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FitError {
    pub nodes: usize,
    /// The reason why the pod was rejected before any node was evaluated, if it was.
    pub whole: Option<Box<str>>,
    /// The error with which a Filter plugin aborted the search for a node. If it is set, it replaces the whole message about why the pod
    /// was not scheduled.
    pub aborted: Option<Box<str>>,
    /// The number of nodes that rejected the pod for each reason.
    pub reasons: BTreeMap<Reason, usize>,
    /// The text that the PostFilter plugins (preemption and the deallocation of ResourceClaims) add to the message about why the pod fits
    /// on no node.
    pub post_filter: String,
    /// The names of the filters that rejected the pod.
    pub unschedulable_plugins: BTreeSet<&'static str>,
    /// The cluster events that may make the pod schedulable.
    pub events: ClusterEvents,
}

impl FitError {
    pub fn of(diagnosis: &Diagnosis<'_>, whole: Option<String>) -> Self {
        let mut reasons = BTreeMap::<Reason, usize>::new();
        if whole.is_none() {
            for reason in diagnosis.nodes.iter().flat_map(|(_, r)| &r.reasons) {
                *reasons.entry(reason.clone()).or_default() += 1;
            }
            let others = diagnosis.total - diagnosis.nodes.len();
            let absent = diagnosis.others.iter().filter(|_| others > 0);
            for reason in absent.flat_map(|r| &r.reasons) {
                *reasons.entry(reason.clone()).or_default() += others;
            }
        }
        Self {
            nodes: diagnosis.total,
            whole: whole.map(Into::into),
            aborted: None,
            reasons,
            post_filter: String::new(),
            unschedulable_plugins: diagnosis.by.clone(),
            events: diagnosis.events,
        }
    }
}

impl FitError {
    pub fn aborted(error: &dyn std::fmt::Display) -> Self {
        Self { aborted: Some(error.to_string().into()), ..Self::default() }
    }

    /// Builds the error for a pod whose chosen node the Reserve plugin `by` rejected.
    pub fn of_reservation(pod: &PodInfo, by: &'static str, rejection: Rejection) -> Self {
        let row = FILTERS.iter().find(|row| row.name == by);
        Self {
            nodes: 1,
            reasons: rejection.reasons.into_iter().map(|r| (r, 1)).collect(),
            unschedulable_plugins: BTreeSet::from([by]),
            events: row.map_or(ClusterEvents::NODE, |row| (row.events)(pod)),
            ..Self::default()
        }
    }
}

impl std::fmt::Display for FitError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if let Some(error) = &self.aborted {
            return f.write_str(error);
        }
        if self.nodes == 0 {
            return f.write_str("no nodes available to schedule pods");
        }
        write!(f, "0/{} nodes are available:", self.nodes)?;
        if let Some(whole) = &self.whole {
            write!(f, " {whole}.")?;
        }
        let reasons = self.reasons.iter();
        let mut reasons: Vec<String> = reasons.map(|(why, n)| format!("{n} {why}")).collect();
        reasons.sort();
        if !reasons.is_empty() {
            write!(f, " {}.", reasons.join(", "))?;
        }
        if !self.post_filter.is_empty() {
            write!(f, " {}", self.post_filter)?;
        }
        Ok(())
    }
}
