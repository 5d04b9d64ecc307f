//! What a pod's phase means for the rules of the API.
//!
//! Upstream: `IsPodTerminal` in `pkg/api/v1/pod`.

use api_machinery::ObjectExt;
use serde_json::Value;

/// Whether the pod's status says that it has ended for good.
pub fn is_pod_terminal(pod: &Value) -> bool {
    matches!(pod.text(&["status", "phase"]), "Succeeded" | "Failed")
}
