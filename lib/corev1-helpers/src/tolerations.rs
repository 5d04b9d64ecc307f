//! Which taints a pod tolerates, and for how long.
//!
//! Upstream: `staging/src/k8s.io/api/core/v1/toleration.go`.

use k8s_openapi::api::core::v1::{Pod, Taint, Toleration};

/// Whether one toleration covers one taint.
pub fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let effect = toleration.effect.as_deref().unwrap_or_default();
    if !effect.is_empty() && effect != taint.effect {
        return false;
    }
    let key = toleration.key.as_deref().unwrap_or_default();
    if !key.is_empty() && key != taint.key {
        return false;
    }
    match toleration.operator.as_deref().unwrap_or("Equal") {
        "Exists" => true,
        "" | "Equal" => toleration.value.as_deref().unwrap_or_default() == taint.value.as_deref().unwrap_or_default(),
        _ => false,
    }
}

/// Whether one of the tolerations covers the taint.
pub fn tolerates_any(tolerations: &[Toleration], taint: &Taint) -> bool {
    tolerations.iter().any(|toleration| tolerates(toleration, taint))
}

/// Whether the pod has a toleration for the taint.
pub fn pod_tolerates(pod: &Pod, taint: &Taint) -> bool {
    tolerates_any(tolerations(pod), taint)
}

/// Returns how many seconds the pod may stay on a node with this `NoExecute` taint: 0 if it does not tolerate the taint, and `None` if it
/// may stay forever.
///
/// The first matching toleration is used. Upstream: `GetMatchingTolerations`.
pub fn toleration_seconds(pod: &Pod, taint: &Taint) -> Option<i64> {
    match tolerations(pod).iter().find(|t| tolerates(t, taint)) {
        Some(toleration) => Some(toleration.toleration_seconds?.max(0)),
        None => Some(0),
    }
}

fn tolerations(pod: &Pod) -> &[Toleration] {
    let tolerations = pod.spec.as_ref().and_then(|spec| spec.tolerations.as_deref());
    tolerations.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn tolerations_cover_taints_by_key_value_and_effect() {
        let check = |toleration: Value, taint: Value, expect: bool| {
            let toleration: Toleration = serde_json::from_value(toleration).unwrap();
            let taint: Taint = serde_json::from_value(taint).unwrap();
            assert_eq!(tolerates(&toleration, &taint), expect, "{toleration:?} {taint:?}");
        };
        let taint = json!({"key": "k", "value": "v", "effect": "NoSchedule"});
        check(json!({"key": "k", "value": "v"}), taint.clone(), true);
        check(json!({"key": "k", "value": "w"}), taint.clone(), false);
        check(json!({"key": "k", "operator": "Exists"}), taint.clone(), true);
        check(json!({"operator": "Exists"}), taint.clone(), true);
        check(json!({"value": "v"}), taint.clone(), true);
        check(json!({"operator": "Exists", "effect": "NoExecute"}), taint, false);
    }
}
