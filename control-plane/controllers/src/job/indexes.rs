//! The completion indexes of an indexed Job: parses and formats sets of indexes, and computes which indexes are pending or failed. It does
//! no I/O.

use std::collections::BTreeSet;
use std::fmt::Write;

use k8s_openapi::api::core::v1::Pod;

use super::Sync;
use super::decision::completions;
use super::pods::is_failed;
use super::policy::{self, only_replace_failed};
use crate::support::{Meta, is_terminating};

pub(super) const COMPLETION_INDEX: &str = "batch.kubernetes.io/job-completion-index";
pub(super) const FAILURE_COUNT: &str = "batch.kubernetes.io/job-index-failure-count";
pub(super) const IGNORED_FAILURE_COUNT: &str = "batch.kubernetes.io/job-index-ignored-failure-count";

pub(super) fn completion_index(pod: &Pod) -> Option<i32> {
    pod.annotation(COMPLETION_INDEX)?.parse().ok().filter(|index| *index >= 0)
}

/// Parses a set of indexes such as `1,3-5`, skipping entries that are not numbers or are at or above `completions`.
pub(super) fn parse(text: &str, completions: i32) -> BTreeSet<i32> {
    let interval = |part: &str| -> Option<std::ops::Range<i32>> {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let (first, last): (i32, i32) = (first.parse().ok()?, last.parse().ok()?);
        Some(first.max(0)..last.saturating_add(1).min(completions))
    };
    text.split(',').filter_map(interval).flatten().collect()
}

/// Formats a set of indexes as intervals, such as `1,3-5`.
pub(super) fn format(indexes: &BTreeSet<i32>) -> String {
    let mut text = String::new();
    let mut rest = indexes.iter().copied().peekable();
    while let Some(first) = rest.next() {
        let mut last = first;
        while rest.next_if_eq(&(last + 1)).is_some() {
            last += 1;
        }
        let comma = if text.is_empty() { "" } else { "," };
        // Writing into a string cannot fail.
        let _ = match last - first {
            0 => write!(text, "{comma}{first}"),
            1 => write!(text, "{comma}{first},{last}"),
            _ => write!(text, "{comma}{first}-{last}"),
        };
    }
    text
}

fn annotated(pod: &Pod, key: &str) -> i32 {
    pod.annotation(key).and_then(|text| text.parse().ok()).unwrap_or(0).max(0)
}

/// Returns how often the pod's completion index had failed before this pod, including ignored failures.
pub(super) fn earlier_failures(pod: &Pod) -> i32 {
    annotated(pod, FAILURE_COUNT).saturating_add(annotated(pod, IGNORED_FAILURE_COUNT))
}

/// Returns how often a Job's completion index has failed, including the failure of `pod`: first the failures that count towards its backoff
/// limit, then the ignored ones. The replacement pod starts with these counts. Both are 0 if `pod` is `None`.
pub(super) fn failure_counts_after(sync: &Sync, pod: Option<&Pod>) -> (i32, i32) {
    let Some(pod) = pod else { return (0, 0) };
    let policy = sync.job.spec.as_ref().and_then(|s| s.pod_failure_policy.as_ref());
    let (counted, ignored) = (annotated(pod, FAILURE_COUNT), annotated(pod, IGNORED_FAILURE_COUNT));
    if policy::match_policy(policy, pod).counts {
        (counted.saturating_add(1), ignored)
    } else {
        (counted, ignored.saturating_add(1))
    }
}

/// Returns the Job's completion indexes that have failed permanently, or `None` if it has no `backoffLimitPerIndex`. These are the indexes
/// that `known` already lists, and those whose pod has now exceeded that limit or matched a `FailIndex` rule.
pub(super) fn failed(sync: &Sync, known: &str) -> Option<BTreeSet<i32>> {
    let spec = sync.job.spec.as_ref()?;
    let limit = spec.backoff_limit_per_index?;
    let completions = completions(&sync.job).unwrap_or(0);
    let has_failed = |pod: &Pod| {
        let matched = policy::match_policy(spec.pod_failure_policy.as_ref(), pod);
        is_failed(pod, &sync.job) && (matched.fails_index || (matched.counts && annotated(pod, FAILURE_COUNT) >= limit))
    };
    let new = sync.pods.iter().filter(|p| sync.is_tracked(p) && has_failed(p)).filter_map(|p| completion_index(p));
    let mut all = parse(known, completions);
    all.extend(new.filter(|index| *index < completions));
    Some(all)
}

/// Returns the lowest `count` completion indexes of an indexed Job that have not succeeded, have not failed, and have no pod working on
/// them.
pub(super) fn pending(sync: &Sync, count: usize) -> Vec<i32> {
    let mut taken = sync.numbers.succeeded_indexes.clone();
    taken.extend(sync.active.iter().filter_map(|p| completion_index(p)));
    taken.extend(sync.numbers.failed_indexes.iter().flatten());
    if only_replace_failed(&sync.job) {
        taken.extend(sync.pods.iter().filter(|p| is_terminating(p)).filter_map(|p| completion_index(p)));
    }
    (0..completions(&sync.job).unwrap_or(0)).filter(|index| !taken.contains(index)).take(count).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_completion_indexes_are_formatted_as_intervals() {
        let check = |text: &str, completions, expect: &str| assert_eq!(format(&parse(text, completions)), expect);
        check("", 10, "");
        check("0", 10, "0");
        check("1,2", 10, "1,2");
        check("0-3,5,7-8", 10, "0-3,5,7,8");
        check("0-9", 5, "0-4");
        check("x,3", 5, "3");
        check("7", 5, "");
    }
}
