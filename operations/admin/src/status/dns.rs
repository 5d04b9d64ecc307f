//! Names the policies that the built-in DNS cannot meet while a CNI provider enforces them.
//!
//! That is a note and not a problem, because only the provider knows whether it enforces them, and whether another of its rules allows DNS.

use anyhow::Result;
use cluster_settings::NetworkBackend;
use k8s_openapi::api::core::v1::{Namespace, Service};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, ListParams};
use kube::{Api, Client};
use network_policy::{Key, State, Update};
use serde_json::Value;

const MAX_SHOWN: usize = 5;

pub(super) async fn note(client: &Client) -> Result<Option<String>> {
    let settings = crate::cluster::settings(client).await;
    let settings = settings
        .filter(|settings| settings.dns && !settings.network_policy && settings.backend == NetworkBackend::None);
    let Some(address) = settings.and_then(|settings| settings.cluster_dns.first().copied()) else {
        return Ok(None);
    };
    let service = Api::<Service>::namespaced(client.clone(), "kube-system").get_opt("kube-dns").await?;
    if service.and_then(|service| service.spec?.selector).is_some_and(|selector| !selector.is_empty()) {
        return Ok(None);
    }
    let mut state = State::default();
    let namespace = Api::<Namespace>::all(client.clone()).get("kube-system").await?;
    state.apply(Update::Namespace((&namespace).into()));
    for policy in Api::<NetworkPolicy>::all(client.clone()).list(&ListParams::default()).await? {
        state.apply(Update::Policy((&policy).into()));
    }
    let namespaced = cilium_policies(client, "CiliumNetworkPolicy").await?;
    let clusterwide = cilium_policies(client, "CiliumClusterwideNetworkPolicy").await?;
    // Cilium applies no `ipBlock` to the addresses of the node.
    let has_cilium = namespaced.is_some();
    let policies = state.policies_that_need_dns_pods(address, !has_cilium);
    let mut names = Vec::from_iter(policies.iter().map(|policy| format!("NetworkPolicy {}", policy.key)));
    names.extend(namespaced.into_iter().chain(clusterwide).flatten());
    if names.is_empty() {
        return Ok(None);
    }
    if names.len() > MAX_SHOWN {
        let rest = names.split_off(MAX_SHOWN);
        names.push(format!("and {} more", rest.len()));
    }
    Ok(Some(format!(
        "These policies allow DNS only to pods, but the cluster DNS runs on the nodes: {}. If your CNI provider enforces them, their pods \
         cannot resolve names. Use `--disable coredns` and run CoreDNS's pods.",
        names.join(", ")
    )))
}

/// Returns the names of Cilium's policies of this kind that select CoreDNS's pods as a destination, or `None` if the kind is unknown.
async fn cilium_policies(client: &Client, kind: &str) -> Result<Option<Vec<String>>> {
    let resource = ApiResource::from_gvk(&GroupVersionKind::gvk("cilium.io", "v2", kind));
    let policies = match Api::<DynamicObject>::all_with(client.clone(), &resource).list(&ListParams::default()).await {
        Err(kube::Error::Api(status)) if status.code == 404 => return Ok(None),
        policies => policies?,
    };
    let name =
        |policy: &DynamicObject| format!("{kind} {}", Key::from(&policy.metadata).to_string().trim_start_matches('/'));
    Ok(Some(policies.iter().filter(|policy| selects_dns_pods(&policy.data)).map(name).collect()))
}

fn selects_dns_pods(policy: &Value) -> bool {
    fn items(list: &Value) -> impl Iterator<Item = &Value> {
        list.as_array().into_iter().flatten()
    }
    let specs = items(&policy["specs"]).chain([&policy["spec"]]);
    let rules = specs.flat_map(|spec| items(&spec["egress"]));
    let mut selectors = rules.flat_map(|rule| items(&rule["toEndpoints"]));
    selectors
        .any(|selector| ["k8s-app", "k8s:k8s-app"].iter().any(|label| selector["matchLabels"][label] == "kube-dns"))
}
