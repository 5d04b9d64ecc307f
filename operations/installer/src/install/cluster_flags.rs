//! Computes the configuration that undoes a master's change of the cluster's settings. It does no I/O.
//!
//! The former configuration is not enough for that. A master resets a setting whose flag has gone, so a cluster that has got WireGuard
//! from another master or from `xebec cluster settings` would lose it.

use cluster_settings::{ClusterSettings, POD_RANGE_SETTINGS, Values};
use serde_json::{Map, Value};

type Entries = Map<String, Value>;

/// The items of `disable` that are among the cluster's settings.
const COMPONENTS: [&str; 2] = ["coredns", "servicelb"];

/// Returns the `former` configuration, in which each flag that the `failed` one has changed has the value that was `in_effect` before.
pub fn reverted(former: &Entries, failed: &Entries, in_effect: &ClusterSettings) -> Entries {
    let defaults = ClusterSettings::new(&Values::new(), false).expect("the defaults are valid");
    let defaults = ClusterSettings { backend: in_effect.default_backend, ..defaults }.all_values();
    let mut entries = former.clone();
    for (name, value) in ClusterSettings::changeable(&in_effect.all_values()) {
        let given = items(former.get(&name));
        if given == items(failed.get(&name)) || POD_RANGE_SETTINGS.contains(&name.as_str()) {
            continue;
        }
        let is_default = defaults.get(&name) == Some(&value);
        let mut wanted = if is_default { Vec::new() } else { items(Some(&value.as_str().into())) };
        if name == "disable" {
            wanted.extend(given.iter().filter(|item| !COMPONENTS.contains(&item.as_str())).cloned());
            wanted.sort();
        }
        if given == wanted || given == [value] {
            continue;
        }
        if wanted.is_empty() {
            entries.shift_remove(&name);
        } else {
            entries.insert(name, wanted.join(",").into());
        }
    }
    entries
}

/// Returns the parts of a value in one form, however it is written.
fn items(value: Option<&Value>) -> Vec<String> {
    let mut found = match value {
        None | Some(Value::Null) => Vec::new(),
        Some(Value::Array(list)) => list.iter().flat_map(|item| items(Some(item))).collect(),
        Some(Value::String(text)) => text.split_terminator(',').map(str::to_owned).collect(),
        Some(other) => vec![other.to_string()],
    };
    found.sort();
    found
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn cluster_gets_the_values_back_that_it_had_wherever_they_came_from() {
        let values = [("network-backend", "wireguard"), ("disable", "servicelb")];
        let in_effect =
            ClusterSettings::new(&values.map(|(name, value)| (name.into(), value.into())).into(), false).unwrap();
        let backend = |name: &str| json!({"network-backend": name});
        for (former, failed, expected) in [
            (json!({"max-pods": 9}), json!({"max-pods": 8}), json!({"max-pods": 9})),
            (json!({}), json!({"api-vip": "192.0.2.1"}), json!({})),
            (json!({"api-vip": "192.0.2.2"}), json!({"api-vip": "192.0.2.1"}), json!({})),
            (json!({}), backend("wireguard"), backend("wireguard")),
            (json!({}), backend("vxlan"), backend("wireguard")),
            (backend("routes"), backend("vxlan"), backend("wireguard")),
            (backend("routes"), backend("routes"), backend("routes")),
            (json!({"disable": ["servicelb"]}), json!({}), json!({"disable": ["servicelb"]})),
            (json!({"disable": ["local-storage"]}), json!({}), json!({"disable": "local-storage,servicelb"})),
        ] {
            let entries = reverted(former.as_object().unwrap(), failed.as_object().unwrap(), &in_effect);
            assert_eq!(json!(entries), expected, "{former}, {failed}");
        }
    }

    #[test]
    fn backend_gets_a_flag_only_if_it_is_not_the_clusters_default() {
        let failed = json!({"network-backend": "routes"});
        for (backend, expected) in [("vxlan", json!({})), ("auto", json!({"network-backend": "auto"}))] {
            let mut in_effect =
                ClusterSettings::new(&[("network-backend".into(), backend.into())].into(), false).unwrap();
            in_effect.default_backend = cluster_settings::NetworkBackend::Vxlan;
            assert_eq!(json!(reverted(&Entries::new(), failed.as_object().unwrap(), &in_effect)), expected);
        }
    }
}
