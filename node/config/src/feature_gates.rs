//! Checks the kubelet's `featureGates` setting. A node uses its cluster's gates, so the setting has no effect and never makes the start
//! fail.

use features::Switch;

/// Returns a message that explains why items of a kubelet's `featureGates` list have no effect. Returns `None` if every item asks for what
/// Xebec does anyway.
pub(super) fn without_effect(list: &str) -> Option<String> {
    let reasons = Switch::list(list).filter_map(|item| match item.and_then(|item| item.check_any().map(|()| item)) {
        Ok(item) if item.concerns_the_cluster() => {
            Some(format!("all nodes get their gates from the masters, which take --feature-gates={item}"))
        }
        Ok(_) => None,
        Err(why) => Some(why.to_string()),
    });
    let reasons = Vec::from_iter(reasons);
    (!reasons.is_empty()).then(|| reasons.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubelet_feature_gate_flag_warns_if_the_value_is_unsupported_or_the_gate_is_cluster_wide() {
        assert_eq!(without_effect("NodeSwap=true,EventedPLEG=false"), None);
        for (list, expected) in [
            ("NodeSwap=false", "NodeSwap cannot be switched off"),
            ("HPAScaleToZero=true", "--feature-gates=HPAScaleToZero=true"),
        ] {
            assert!(without_effect(list).unwrap().contains(expected), "{list}");
        }
    }
}
