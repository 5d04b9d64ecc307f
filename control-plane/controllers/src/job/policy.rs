//! Evaluates a Job's pod failure policy and success policy. It does no I/O.

use std::collections::BTreeSet;

use k8s_openapi::api::batch::v1::{
    Job, PodFailurePolicy, PodFailurePolicyOnExitCodesRequirement, PodFailurePolicyRule, SuccessPolicy,
};
use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodStatus};

use super::indexes;
use crate::support::{Meta, count};

/// The result of matching a failed pod against the pod failure policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PolicyMatch {
    /// Whether the pod's failure counts towards the Job's backoff limits.
    pub(super) counts: bool,
    pub(super) fails_index: bool,
    /// The message with which the Job fails if its pod failure policy says that this pod's failure ends the whole Job, and `None`
    /// otherwise.
    pub(super) fails_job: Option<String>,
}

/// Returns whether the Job replaces a pod only after the pod has terminated, rather than as soon as its deletion begins.
pub(super) fn only_replace_failed(job: &Job) -> bool {
    job.spec.as_ref().is_some_and(|s| match s.pod_replacement_policy.as_deref() {
        Some(policy) => policy == "Failed",
        None => s.pod_failure_policy.is_some(),
    })
}

/// Matches a failed pod against the pod failure policy. The first matching rule decides, and without one the failure counts.
pub(super) fn match_policy(policy: Option<&PodFailurePolicy>, pod: &Pod) -> PolicyMatch {
    let plain = PolicyMatch { counts: true, fails_index: false, fails_job: None };
    let default = PodStatus::default();
    let status = pod.status.as_ref().unwrap_or(&default);
    for (index, rule) in policy.into_iter().flat_map(|p| p.rules.iter()).enumerate() {
        let Some(what) = matched(rule, status, pod) else {
            continue;
        };
        return match rule.action.as_str() {
            "Ignore" => PolicyMatch { counts: false, ..plain },
            "FailIndex" => PolicyMatch { fails_index: true, ..plain },
            "FailJob" => PolicyMatch {
                fails_job: Some(format!("{what} matching {} rule at index {index}", rule.action)),
                ..plain
            },
            _ => plain,
        };
    }
    plain
}

/// Returns a description of what the rule matched in the pod, or `None` if it does not match.
fn matched(rule: &PodFailurePolicyRule, status: &PodStatus, pod: &Pod) -> Option<String> {
    let (namespace, name) = (pod.namespace(), pod.name());
    if let Some(requirement) = &rule.on_exit_codes {
        let all = status.container_statuses.iter().flatten().chain(status.init_container_statuses.iter().flatten());
        let (container, code) = all.filter_map(|c| Some((c, exit_code(c, requirement)?))).next()?;
        return Some(format!("Container {} for pod {namespace}/{name} failed with exit code {code}", container.name));
    }
    let patterns = rule.on_pod_conditions.as_deref().unwrap_or_default();
    let condition = status.conditions.iter().flatten().find(|condition| {
        patterns.iter().any(|p| p.type_ == condition.type_ && p.status.as_deref().unwrap_or("True") == condition.status)
    })?;
    Some(format!("Pod {namespace}/{name} has condition {}", condition.type_))
}

fn exit_code(container: &ContainerStatus, requirement: &PodFailurePolicyOnExitCodesRequirement) -> Option<i32> {
    let meant = requirement.container_name.as_ref().is_none_or(|name| *name == container.name);
    let code = container.state.as_ref()?.terminated.as_ref()?.exit_code;
    let listed = requirement.values.contains(&code);
    let matches = match requirement.operator.as_str() {
        "In" => listed,
        "NotIn" => !listed,
        _ => false,
    };
    (meant && code != 0 && matches).then_some(code)
}

/// Returns a description of the success policy rule that is met, if any.
pub(super) fn succeeds(policy: &SuccessPolicy, completions: i32, succeeded: &BTreeSet<i32>) -> Option<String> {
    if succeeded.is_empty() {
        return None;
    }
    let met = policy.rules.iter().position(|rule| match &rule.succeeded_indexes {
        None => rule.succeeded_count.is_some_and(|wanted| count(succeeded.len()) >= wanted),
        Some(text) => {
            let required = indexes::parse(text, completions);
            let done = required.intersection(succeeded).count();
            !required.is_empty()
                && (done == required.len() || rule.succeeded_count.is_some_and(|wanted| count(done) >= wanted))
        }
    })?;
    Some(format!("Matched rules at index {met}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_first_matching_pod_failure_rule_decides() {
        let policy: PodFailurePolicy = serde_json::from_value(json!({"rules": [
            {"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]},
            {"action": "FailJob", "onExitCodes": {"operator": "In", "values": [42]}},
            {"action": "FailIndex", "onExitCodes": {"operator": "NotIn", "values": [1]}}]}))
        .expect("a policy");
        let pod = |code: i32, disrupted: bool| -> Pod {
            let conditions =
                if disrupted { json!([{"type": "DisruptionTarget", "status": "True"}]) } else { json!([]) };
            serde_json::from_value(json!({"metadata": {"namespace": "ns", "name": "p"}, "status": {
                "conditions": conditions, "containerStatuses": [{"name": "c", "ready": false, "restartCount": 0,
                    "image": "", "imageID": "", "state": {"terminated": {"exitCode": code}}}]}}))
            .expect("a pod")
        };
        let match_policy = |code, disrupted| match_policy(Some(&policy), &pod(code, disrupted));
        assert!(!match_policy(42, true).counts);
        let message = "Container c for pod ns/p failed with exit code 42 matching FailJob rule at index 1";
        assert_eq!(match_policy(42, false).fails_job.as_deref(), Some(message));
        assert!(match_policy(7, false).fails_index);
        assert_eq!(match_policy(1, false), PolicyMatch { counts: true, fails_index: false, fails_job: None });
    }

    #[test]
    fn success_policy_rule_is_met_once_its_listed_indexes_or_its_count_of_pods_have_succeeded() {
        let check = |rule: serde_json::Value, succeeded: &str, expect: bool| {
            let policy: SuccessPolicy = serde_json::from_value(json!({"rules": [rule]})).expect("a policy");
            assert_eq!(succeeds(&policy, 10, &indexes::parse(succeeded, 10)).is_some(), expect, "{policy:?}");
        };
        check(json!({"succeededIndexes": "0-2"}), "0,1", false);
        check(json!({"succeededIndexes": "0-2"}), "0-2,5", true);
        check(json!({"succeededIndexes": "0-2", "succeededCount": 1}), "1", true);
        check(json!({"succeededCount": 3}), "4,5", false);
        check(json!({"succeededCount": 3}), "4-6", true);
    }
}
