//! A preflight check that loads the rules for one sample Service of each kind, to verify that this machine's kernel and programs accept
//! them.

use serde_json::{from_value, json};

use super::ProxyConfig;
use super::firewall::Rules;
use super::plan::{NodeState, Plan};
use crate::config::Config;
use crate::error::NetworkError;
use crate::services::{ServiceInfo, ServiceState, SliceInfo};

/// Loads sample Service rules into the kernel to check that the machine supports them. The rules are installed in the caller's network
/// namespace, and are not removed.
pub(crate) async fn check_support(config: &Config) -> Result<(), NetworkError> {
    for config in ProxyConfig::of(config).await {
        let plan = Plan::new(&examples(&config), None, &config, &NodeState::default(), &[]);
        Rules::replace(&plan, &config, &mut 0).await?;
    }
    Ok(())
}

fn examples(config: &ProxyConfig) -> ServiceState {
    let (pods, mut state) = (config.cluster_cidr, ServiceState::default());
    let specs = [
        json!({"ports": [{"port": 80}]}),
        json!({"ports": [{"port": 81}], "sessionAffinity": "ClientIP"}),
        json!({"ports": [{"port": 82, "nodePort": 30000}], "externalTrafficPolicy": "Local"}),
    ];
    let endpoints =
        [pods.network(), pods.broadcast()].map(|ip| json!({"addresses": [ip], "nodeName": config.node_name}));
    for (name, mut spec) in ["plain", "sticky", "external"].into_iter().zip(specs) {
        spec["clusterIP"] = json!(config.service_cidrs.first().unwrap_or(&pods).network());
        let metadata = json!({"namespace": "trial", "name": name, "labels": {"kubernetes.io/service-name": name}});
        let service = from_value(json!({"metadata": metadata, "spec": spec})).expect("it is a Service");
        let slice = from_value(json!({"metadata": metadata, "ports": [{"port": 80}], "endpoints": endpoints}))
            .expect("it is an EndpointSlice");
        state.apply_service(ServiceInfo::from_api(&service).expect("it has a name"));
        state.apply_slice(SliceInfo::from_api(&slice).expect("it has a Service"));
    }
    state
}
