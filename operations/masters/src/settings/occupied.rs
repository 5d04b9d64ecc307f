//! Checks a change of the cluster's settings against the addresses and ports that its machines and objects use.

use std::net::IpAddr;

use api_machinery::ObjectExt;
use cluster_settings::{ClusterSettings, NetworkBackend, Values, ports};
use raft_store::Store;
use serde_json::Value;

use super::error::{Result, SettingsError};
use crate::kubernetes_version::{NODES, each};
use crate::member::socket_address;

const SERVICE_CIDRS: &str = "/registry/servicecidrs/";
const SERVICES: &str = "/registry/services/specs/";

/// What a change of the settings must not take away.
#[derive(Default)]
pub(super) struct Occupied {
    /// The addresses and ranges that the cluster CIDR must not grow over, each after its owner.
    addresses: Vec<(String, String)>,
    /// A Service that has WireGuard's port at the nodes' addresses.
    at_wireguard_port: Option<String>,
}

impl Occupied {
    /// Reads as much as the change of `settings` by `flags` needs.
    pub(super) async fn read(store: &Store, settings: &ClusterSettings, flags: &Values) -> Result<Self> {
        let (mut occupied, wanted) = (Self::default(), settings.with_flags(flags, &Values::new()).ok());
        if wanted.as_ref().is_none_or(|wanted| wanted.cluster_cidrs != settings.cluster_cidrs) {
            occupied.addresses = Self::addresses(store).await?;
        }
        if wanted.is_some_and(|wanted| turns_wireguard_on(settings, &wanted)) {
            each(store, SERVICES, |service| {
                if has_wireguard_port(service, settings) {
                    occupied.at_wireguard_port = Some(format!("{}/{}", service.namespace(), service.name()));
                }
            })
            .await?;
        }
        Ok(occupied)
    }

    async fn addresses(store: &Store) -> Result<Vec<(String, String)>> {
        let mut all = Vec::new();
        for member in store.status().members {
            for address in member.peer_urls.iter().filter_map(|url| socket_address(url)) {
                all.push((format!("the member {}", member.name), address.ip().to_string()));
            }
        }
        each(store, NODES, |node| {
            for entry in node.list(&["status", "addresses"]) {
                all.push((format!("the node {}", node.name()), entry.text(&["address"]).to_owned()));
            }
        })
        .await?;
        each(store, SERVICE_CIDRS, |object| {
            for cidr in object.list(&["spec", "cidrs"]).iter().filter_map(Value::as_str) {
                all.push((format!("the ServiceCIDR {}", object.name()), cidr.to_owned()));
            }
        })
        .await?;
        Ok(all)
    }

    /// Rejects a change that takes one of these addresses or ports.
    pub(super) fn check(&self, before: &ClusterSettings, after: &ClusterSettings) -> Result<()> {
        for (owner, used) in &self.addresses {
            after.check_growth(before, owner, used)?;
        }
        match self.at_wireguard_port.as_ref().filter(|_| turns_wireguard_on(before, after)) {
            Some(service) => Err(SettingsError::WireGuardPortInUse(service.clone())),
            None => Ok(()),
        }
    }
}

fn turns_wireguard_on(before: &ClusterSettings, after: &ClusterSettings) -> bool {
    before.backend != NetworkBackend::WireGuard && after.backend == NetworkBackend::WireGuard
}

/// Returns whether the Service has WireGuard's port as a node port, or as a load balancer outside the pool.
fn has_wireguard_port(service: &Value, settings: &ClusterSettings) -> bool {
    let ingress = service.list(&["status", "loadBalancer", "ingress"]).iter();
    let mut addresses = ingress.filter_map(|entry| entry.text(&["ip"]).parse::<IpAddr>().ok());
    let is_pooled = |address: IpAddr| settings.load_balancer_pool.iter().any(|range| range.contains(&address));
    let is_at_nodes = settings.service_lb && addresses.any(|address| !is_pooled(address));
    service.list(&["spec", "ports"]).iter().any(|port| {
        let is = |field| port.number(&[field]) == Some(ports::WIREGUARD.into());
        port.text(&["protocol"]) == "UDP" && (is("nodePort") || is_at_nodes && is("port"))
    })
}
