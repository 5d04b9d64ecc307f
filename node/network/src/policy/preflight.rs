//! A preflight check that loads the rules for a sample NetworkPolicy with every kind of peer and port, to verify that this machine's kernel
//! and `nft` accept them.

use std::sync::Arc;

use k8s_openapi::api::networking::v1::NetworkPolicy;
use network_policy::{Pod, Update};
use serde_json::json;

use super::cluster::Cluster;
use super::owners::local_pods;
use super::plan::Plan;
use super::sandboxes::Sandbox;
use super::{NAME, PolicyConfig};
use crate::config::Config;
use crate::error::NetworkError;
use crate::kernel::nft;

/// Loads sample NetworkPolicy rules to check that the machine supports them. The rules are loaded into the nftables of the network
/// namespace in which the caller runs.
pub(crate) async fn check_support(config: &Config) -> Result<(), NetworkError> {
    let peers = json!([{"podSelector": {}}, {"ipBlock": {"cidr": "0.0.0.0/0", "except": ["192.0.2.0/24"]}}]);
    let ports = json!([{"port": "web"}, {"port": 80, "endPort": 90}, {"protocol": "UDP"}]);
    let spec = json!({"ingress": [{"from": peers, "ports": ports}], "egress": [{"to": peers, "ports": ports}]});
    let policy: NetworkPolicy =
        serde_json::from_value(json!({"metadata": {"name": "trial"}, "spec": spec})).expect("it is a NetworkPolicy");
    let mut cluster = Cluster::new(Arc::default(), &config.node_name);
    cluster.apply(Update::Policy((&policy).into()));
    let sandboxes = [Sandbox {
        uid: String::new(),
        namespace: String::new(),
        port: "veth0".to_owned(),
        mac: [2; 6],
        ips: config.cluster_cidrs.iter().map(|cidr| cidr.network()).collect(),
    }];
    let local = local_pods(&cluster, &[Arc::new(Pod::default())], &sandboxes);
    let (mut plan, config) = (Plan::default(), PolicyConfig::from(config));
    plan.update(&mut cluster, local, &sandboxes, &config);
    nft::apply(NAME, &plan.replacement(&config)).await
}
