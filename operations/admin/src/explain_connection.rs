//! `xebec explain-connection`: shows which NetworkPolicies allow or deny a connection. For a connection between two pods, it reads objects
//! only from the namespaces of those pods.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Context, Result, bail, ensure};
use k8s_openapi::api::core::v1::{self as core, Service};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::api::ListParams;
use kube::{Api, Client};
use network_policy::{Budget, Connection, Endpoint, Key, Pod, Protocol, State, Update};

use crate::cluster::{ClusterAccess, settings};

/// The options of `xebec explain-connection`: the cluster, and the network connection that is checked against its NetworkPolicies.
pub struct Options {
    pub cluster: ClusterAccess,
    pub from: Target,
    pub to: Target,
    pub port: u16,
    pub protocol: Protocol,
}

/// The source or destination of a connection, as the user names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    Pod(Key),
    Address(IpAddr),
}

/// The source or destination of the network connection that `xebec explain-connection` checks, with its addresses and its pod as read from
/// the API.
#[derive(Default)]
struct End {
    ips: Vec<IpAddr>,
    /// The pod that is this source or destination of the network connection, if that pod is in the pod network.
    pod: Option<Pod>,
    /// The addresses of the pod's node.
    node_ips: Vec<IpAddr>,
}

impl End {
    fn at(&self, ip: IpAddr) -> Endpoint<'_> {
        let pod = self.pod.as_ref();
        Endpoint { ip, pod }
    }
}

pub async fn run(args: Options) -> Result<()> {
    let client = args.cluster.client().await?;
    let from = resolve(&client, &args.from).await?;
    let to = resolve(&client, &args.to).await?;
    let state = policies(&client, from.pod.iter().chain(&to.pod)).await?;
    if settings(&client).await.is_some_and(|all| !all.network_policy) {
        eprintln!("warning: with --disable-network-policy, Xebec does not enforce these policies");
    }
    let mut verdicts = Vec::new();
    for source in &from.ips {
        for destination in to.ips.iter().filter(|ip| ip.is_ipv4() == source.is_ipv4()) {
            let explanation = state.explain(Connection {
                from: from.at(*source),
                to: to.at(*destination),
                protocol: args.protocol,
                port: args.port,
                is_from_own_node: to.node_ips.contains(source),
            });
            print!("{explanation}");
            verdicts.push(explanation.is_allowed());
        }
    }
    ensure!(!verdicts.is_empty(), "the two ends have no IP family in common");
    ensure!(!verdicts.contains(&false), "the connection is denied");
    Ok(())
}

async fn resolve(client: &Client, target: &Target) -> Result<End> {
    match target {
        Target::Address(ip) => at_address(client, *ip).await,
        Target::Pod(key) => {
            let api: Api<core::Pod> = Api::namespaced(client.clone(), &key.namespace);
            let pod = api.get_opt(&key.name).await?;
            let end = of_pod(&pod.with_context(|| format!("pod {key} not found"))?);
            ensure!(!end.ips.is_empty(), "pod {key} has no IP address: it has not started, or it has finished");
            Ok(end)
        }
    }
}

fn of_pod(pod: &core::Pod) -> End {
    let status = pod.status.clone().unwrap_or_default();
    let listed = status.host_ips.into_iter().flatten().map(|one| one.ip);
    let node_ips = status.host_ip.into_iter().chain(listed);
    let mut node_ips: Vec<IpAddr> = node_ips.filter_map(|ip| ip.parse().ok()).collect();
    node_ips.dedup();
    if pod.spec.as_ref().and_then(|spec| spec.host_network) == Some(true) {
        return End { ips: node_ips, ..End::default() };
    }
    let pod = Pod::from(pod);
    End { ips: pod.ips.clone(), pod: Some(pod), node_ips }
}

async fn at_address(client: &Client, ip: IpAddr) -> Result<End> {
    let (ips, all) = (vec![ip], ListParams::default());
    let unknown = || format!("cannot tell whose address {ip} is");
    let pods = Api::<core::Pod>::all(client.clone()).list(&all).await;
    let mut ends = pods.with_context(unknown)?.into_iter().map(|pod| of_pod(&pod));
    if let Some(end) = ends.find(|end| end.pod.is_some() && end.ips.contains(&ip)) {
        return Ok(End { ips, ..end });
    }
    let services = Api::<Service>::all(client.clone()).list(&all).await;
    let mut pod = None;
    for service in services.with_context(unknown)? {
        let (key, spec) = (Key::from(&service.metadata), service.spec.unwrap_or_default());
        if !spec.cluster_ips.iter().flatten().any(|one| one.parse() == Ok(ip)) {
            continue;
        }
        let cidrs = settings(client).await.map(|all| all.cluster_cidrs);
        let dns = Pod::cluster_dns_at(ip, &cidrs.unwrap_or_default());
        if key != dns.key || spec.selector.is_some_and(|selector| !selector.is_empty()) {
            bail!(
                "{ip} is the address of Service {key}; policies see its endpoints, so name one of them and its target port"
            );
        }
        pod = Some(dns);
    }
    Ok(End { ips, pod, ..End::default() })
}

/// Fetches the namespaces of `pods` and their NetworkPolicies.
async fn policies(client: &Client, pods: impl Iterator<Item = &Pod>) -> Result<State> {
    let (mut state, mut budget) = (State::default(), Budget::default());
    let names: BTreeSet<_> = pods.map(|pod| pod.key.namespace.as_str()).collect();
    for name in names {
        let namespace = Api::<core::Namespace>::all(client.clone()).get(name).await?;
        state.apply(Update::Namespace((&namespace).into()));
        let api: Api<NetworkPolicy> = Api::namespaced(client.clone(), name);
        for policy in api.list(&ListParams::default()).await? {
            budget.apply(Update::Policy((&policy).into()), &mut state);
        }
    }
    Ok(state)
}
