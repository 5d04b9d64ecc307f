//! The default `protocol` of a pod's HTTP probes and hooks, which pods have only while `H2CContainerProbe` is on.
//!
//! A pod's containers are immutable. So a stored pod must gain and lose this default together with the requests that update it, or no
//! client could update a pod that is older than a change of the cluster's version.

use api_machinery::{ObjectExt, ObjectMutExt};
use features::{Features, Gate};
use serde_json::Value;

use super::values::{each, fill, get_mut};

const DEFAULT: &str = "HTTP1";
const HANDLERS: [&[&str]; 5] = [
    &["livenessProbe", "httpGet"],
    &["readinessProbe", "httpGet"],
    &["startupProbe", "httpGet"],
    &["lifecycle", "postStart", "httpGet"],
    &["lifecycle", "preStop", "httpGet"],
];

pub(super) fn fill_default(spec: &mut Value) {
    each_action(spec, |action| fill(action, "protocol", DEFAULT));
}

/// Gives a stored pod the default, or takes it away. With the gate off, a pod that uses another protocol keeps all its values, as do the
/// requests that update it.
pub(super) fn follow_gate(spec: &mut Value, features: Features) {
    if features.enabled(Gate::H2CContainerProbe) {
        return fill_default(spec);
    }
    let mut uses_another = false;
    each_action(spec, |action| uses_another |= !matches!(action.text(&["protocol"]), "" | DEFAULT));
    if !uses_another {
        each_action(spec, |action| drop(action.remove_field(&["protocol"])));
    }
}

fn each_action(spec: &mut Value, mut change: impl FnMut(&mut Value)) {
    for list in ["containers", "initContainers"] {
        for container in each(spec, list) {
            for path in HANDLERS {
                if let Some(action) = get_mut(container, path) {
                    change(action);
                }
            }
        }
    }
}
