//! Builds the Node's spec from the agent's settings, and produces warnings where an existing Node does not match those settings. It does no
//! I/O.

use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Node, NodeSpec, Taint};
use kube::ResourceExt;
use node_core::config::{KubeletConfig, NodeTaint};

/// The taint of a node that a cloud controller manager has yet to initialize. That controller removes it.
const UNINITIALIZED: &str = "node.cloudprovider.kubernetes.io/uninitialized";

fn taint(taint: &NodeTaint) -> Taint {
    Taint {
        key: taint.key.clone(),
        value: (!taint.value.is_empty()).then(|| taint.value.clone()),
        effect: taint.effect.clone(),
        time_added: None,
    }
}

/// Builds the spec with which the agent creates its Node object, from the configured taints and provider ID.
pub(super) fn initial(config: &KubeletConfig) -> NodeSpec {
    let mut taints: Vec<Taint> = config.register_with_taints.iter().map(taint).collect();
    if config.external_cloud_provider && !taints.iter().any(|taint| taint.key == UNINITIALIZED) {
        taints.push(Taint {
            key: UNINITIALIZED.into(),
            value: Some("true".into()),
            effect: "NoSchedule".into(),
            time_added: None,
        });
    }
    NodeSpec {
        taints: (!taints.is_empty()).then_some(taints),
        provider_id: config.provider_id.clone(),
        ..Default::default()
    }
}

fn provider_id(node: &Node) -> Option<&str> {
    let id = node.spec.as_ref()?.provider_id.as_deref();
    id.filter(|id| !id.is_empty())
}

/// Returns the configured provider id if the Node lacks one. It can be set once, also on an existing Node.
pub(super) fn missing_provider_id<'a>(config: &'a KubeletConfig, node: &Node) -> Option<&'a str> {
    let id = config.provider_id.as_deref();
    id.filter(|_| provider_id(node).is_none())
}

/// Returns a warning for each configured taint or provider ID that the existing Node object does not have. A node may not change these on
/// an existing Node, so the setting has no effect.
pub(super) fn unapplied(config: &KubeletConfig, node: &Node) -> Vec<String> {
    let name = node.name_any();
    let has = |wanted: Taint| {
        let mut all = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
        all.any(|t| (&t.key, &t.value, &t.effect) == (&wanted.key, &wanted.value, &wanted.effect))
    };
    let missing = config.register_with_taints.iter().filter(|t| !has(taint(t)));
    let taints = missing.map(|taint| {
        format!("--node-taint applies only to a new Node, and this one lacks {taint}; to add it: kubectl taint node {name} {taint} --overwrite")
    });
    let ids = config.provider_id.as_deref().zip(provider_id(node));
    let id = ids.filter(|(wanted, has)| wanted != has).map(|(_, has)| {
        format!("--provider-id has no effect: the Node has {has}, which cannot change; drain and delete the Node, and restart the agent")
    });
    taints.chain(id).collect()
}

/// Returns a warning if `max_pods` is more than one of the node's pod CIDRs has addresses for.
pub(super) fn small_range(max_pods: u32, ranges: &[IpNet]) -> Option<String> {
    ranges.iter().find_map(|range| {
        // The network's own address and the bridge's, and IPv4's broadcast address.
        let (family, taken) = match range {
            IpNet::V4(_) => ("ipv4", 3),
            IpNet::V6(_) => ("ipv6", 2),
        };
        let bits = range.max_prefix_len() - range.prefix_len();
        let addresses = 1_u32.checked_shl(bits.into())?.saturating_sub(taken);
        (addresses < max_pods).then(|| {
            format!(
                "--max-pods is {max_pods}, but the node's pod CIDR {range} has addresses for {addresses} pods, and further ones will not \
                 start: lower --max-pods, or lower --node-cidr-mask-size-{family} on the masters, then drain and delete the Node, and \
                 restart its agent"
            )
        })
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn new_node_gets_the_configured_taints_and_provider_id_and_a_differing_node_gets_warnings() {
        let config = KubeletConfig {
            register_with_taints: vec![NodeTaint {
                key: "edge".into(),
                value: String::new(),
                effect: "NoExecute".into(),
            }],
            provider_id: Some("cloud://1".into()),
            external_cloud_provider: true,
            ..KubeletConfig::default()
        };
        let node = |spec| serde_json::from_value(json!({"metadata": {"name": "n"}, "spec": spec}));
        let expected = json!({"providerID": "cloud://1", "taints": [
            {"key": "edge", "effect": "NoExecute"}, {"key": UNINITIALIZED, "value": "true", "effect": "NoSchedule"},
        ]});
        assert_eq!(json!(initial(&config)), expected);
        assert_eq!(unapplied(&config, &node(expected).unwrap()), [""; 0]);
        let (bare, other) = (node(json!({})), node(json!({"providerID": "cloud://2"})));
        let (bare, other) = (bare.unwrap(), other.unwrap());
        assert_eq!(missing_provider_id(&config, &bare), Some("cloud://1"));
        assert_eq!(missing_provider_id(&config, &other), None);
        let lines = unapplied(&config, &other);
        assert!(lines[0].contains("kubectl taint node n edge:NoExecute"));
        assert!(lines[1].contains("the Node has cloud://2"));
    }

    #[test]
    fn pod_capacity_of_a_pod_cidr_is_its_number_of_addresses_minus_three() {
        let ranges = ["fd00::/64", "10.42.0.0/24"].map(|range| range.parse().unwrap());
        assert_eq!(small_range(253, &ranges), None);
        let line = small_range(254, &ranges).unwrap();
        assert!(line.contains("10.42.0.0/24 has addresses for 253 pods"));
    }
}
