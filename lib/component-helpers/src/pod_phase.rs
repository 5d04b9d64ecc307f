//! Which phases of a pod are final.
//!
//! Upstream: `IsPodPhaseTerminal` and `IsPodTerminal` in `pkg/api/v1/pod`.

use serde_json::Value;

/// Whether a pod in this phase has ended for good.
pub fn is_pod_phase_terminal(phase: Option<&str>) -> bool {
    matches!(phase, Some("Succeeded" | "Failed"))
}

/// Whether the status of a pod, given as JSON, says that the pod has ended for good.
pub fn is_pod_terminal(pod: &Value) -> bool {
    is_pod_phase_terminal(pod["status"]["phase"].as_str())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_succeeded_and_failed_pods_are_terminal() {
        for (phase, expected) in
            [("Pending", false), ("Running", false), ("Unknown", false), ("Succeeded", true), ("Failed", true)]
        {
            let pod = json!({"status": {"phase": phase}});
            assert_eq!(is_pod_terminal(&pod), expected, "{phase}");
        }
        assert!(!is_pod_terminal(&json!({})));
    }
}
