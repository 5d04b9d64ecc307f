//! Computes the status conditions of a terminating namespace, as upstream defines them. It does no I/O.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::NamespaceCondition;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;

use super::RemainingContent;

/// The type, reason and message of each condition of a terminating Namespace, for the case that the condition reports no problem.
const OK_CONDITIONS: [(&str, &str, &str); 5] = [
    ("NamespaceDeletionDiscoveryFailure", "ResourcesDiscovered", "All resources successfully discovered"),
    ("NamespaceDeletionGroupVersionParsingFailure", "ParsedGroupVersions", "All legacy kube types successfully parsed"),
    (
        "NamespaceDeletionContentFailure",
        "ContentDeleted",
        "All content successfully deleted, may be waiting on finalization",
    ),
    ("NamespaceContentRemaining", "ContentRemoved", "All content successfully removed"),
    ("NamespaceFinalizersRemaining", "ContentHasNoFinalizers", "All content-preserving finalizers finished"),
];

/// Returns the namespace's conditions, updated from `findings`. A condition whose status is unchanged keeps its transition time.
pub(super) fn updated_conditions(
    current: &[NamespaceCondition],
    findings: &RemainingContent,
    now: Timestamp,
) -> Vec<NamespaceCondition> {
    let mut conditions = current.to_vec();
    for (kind, reason, message) in OK_CONDITIONS {
        let (status, reason, message) = match complaint(kind, findings) {
            Some((reason, message)) => ("True", reason, message),
            None => ("False", reason, message.to_owned()),
        };
        let mut condition = NamespaceCondition {
            type_: kind.into(),
            status: status.into(),
            reason: Some(reason.into()),
            message: Some(message),
            last_transition_time: Some(Time(now)),
        };
        match conditions.iter_mut().find(|c| c.type_ == kind) {
            None => conditions.push(condition),
            Some(old) => {
                if old.status == condition.status {
                    condition.last_transition_time = old.last_transition_time.take();
                }
                *old = condition;
            }
        }
    }
    conditions
}

fn complaint(kind: &str, findings: &RemainingContent) -> Option<(&'static str, String)> {
    match kind {
        "NamespaceDeletionDiscoveryFailure" if !findings.discovery_failures.is_empty() => {
            let failures = &findings.discovery_failures;
            let message = format!(
                "Discovery failed for some groups, {} failing: unable to retrieve the complete list of server APIs: {}",
                failures.len(),
                failures.join(", ")
            );
            Some(("DiscoveryFailed", message))
        }
        "NamespaceDeletionContentFailure" if !findings.deletion_failures.is_empty() => {
            let failures = &findings.deletion_failures;
            let message =
                format!("Failed to delete all resource types, {} remaining: {}", failures.len(), failures.join(", "));
            Some(("ContentDeletionFailed", message))
        }
        "NamespaceContentRemaining" if !findings.remaining.is_empty() => {
            let list = listed(&findings.remaining, "has");
            Some(("SomeResourcesRemain", format!("Some resources are remaining: {list}")))
        }
        "NamespaceFinalizersRemaining" if !findings.finalizers.is_empty() => {
            let list = listed(&findings.finalizers, "in");
            let message = format!("Some content in the namespace has finalizers remaining: {list}");
            Some(("SomeFinalizersRemain", message))
        }
        _ => None,
    }
}

fn listed(counts: &BTreeMap<String, usize>, word: &str) -> String {
    let dot = if word == "has" { "." } else { "" };
    counts
        .iter()
        .map(|(name, count)| {
            format!("{name}{} {word} {count} resource instances", if name.contains('.') { "" } else { dot })
        })
        .collect::<Vec<_>>()
        .join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_of_a_terminating_namespace_name_its_remaining_objects_and_finalizers() {
        let findings = RemainingContent {
            remaining: BTreeMap::from([("pods".into(), 2)]),
            finalizers: BTreeMap::from([("example.com/hold".into(), 1)]),
            ..RemainingContent::default()
        };
        let at = |seconds| Timestamp::from_second(seconds).expect("in range");
        let conditions = updated_conditions(&[], &findings, at(1));
        let text: Vec<_> =
            conditions.iter().filter(|c| c.status == "True").filter_map(|c| c.message.as_deref()).collect();
        assert_eq!(
            text,
            [
                "Some resources are remaining: pods. has 2 resource instances",
                "Some content in the namespace has finalizers remaining: example.com/hold in 1 resource instances"
            ]
        );
        assert_eq!(updated_conditions(&conditions, &findings, at(9)), conditions, "nothing new, no new times");
        let fewer = RemainingContent { remaining: BTreeMap::from([("pods".into(), 1)]), ..RemainingContent::default() };
        let later = updated_conditions(&conditions, &fewer, at(9));
        let times = later.iter().flat_map(|c| &c.last_transition_time);
        assert_eq!(Vec::from_iter(times.map(|time| time.0.as_second())), [1, 1, 1, 1, 9]);
        let clean = updated_conditions(&conditions, &RemainingContent::default(), at(9));
        assert!(clean.iter().all(|c| c.status == "False") && clean.len() == 5);
    }
}
