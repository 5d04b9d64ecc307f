//! Builds the status of a LoadBalancer Service, and reads from an existing status which controller serves the Service. It does no I/O.
//!
//! The message of the condition `xebec.io/LoadBalancer` lists the addresses that this controller wrote, so any other addresses belong to
//! another controller. The status entry of the first address lists the ports that the Service was granted, and that list holds for all its
//! addresses. Nodes serve no other ports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{PortStatus, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};

use super::assign::{Assignment, Port, Request, Unassigned};
use crate::support::Meta;

const CONDITION: &str = "xebec.io/LoadBalancer";
/// The type of the condition that names the nodes that hold a Service's pool addresses. It is false from their assignment
/// until they are first announced, and absent if they lose their holder later.
const ANNOUNCED: &str = "xebec.io/Announced";
/// The type of the condition whose message has the labels that a node needs to serve the Service at its own addresses. Without it, every
/// node serves. It is written together with the addresses, so that no node serves in between.
const NODE_SELECTOR: &str = "xebec.io/NodeSelector";
/// The value of the field `error` in a Service's load balancer status, for a port that the load balancer does not serve.
const PORT_UNAVAILABLE: &str = "xebec.io/PortUnavailable";
/// The `loadBalancerClass` that asks for this controller even where another one is the default.
pub(super) const CLASS: &str = "xebec.io/servicelb";
/// The reason in a Service's load balancer condition when another controller keeps removing the Service's addresses from its status.
const CONTESTED: &str = "Contested";
/// The reason in that condition when the addresses are from the pool.
pub(super) const POOL_ADDRESS: &str = "PoolAddress";

/// The party that provides a Service's load balancer addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    /// The Service needs no load balancer.
    Nobody,
    /// Another load balancer controller serves the Service, or a person maintains its status by hand.
    Other,
    /// This controller manages the Service's load balancer status: the addresses in that status were assigned by this controller, or there
    /// are none yet.
    Us,
    /// Something else has removed the addresses that this load balancer controller wrote to the Service's status.
    Cleared,
    /// Something else has removed this controller's addresses from the Service's status too often, so the controller leaves the Service
    /// alone.
    Contested,
}

pub(super) fn owner(service: &Service) -> Owner {
    let condition = condition(service);
    if !is_load_balancer(service) || service.is_deleting() {
        Owner::Nobody
    } else if class(service).is_some_and(|class| class != CLASS) {
        Owner::Other
    } else if has_ingress(service) {
        if has_our_ingress(service) { Owner::Us } else { Owner::Other }
    } else if condition.is_some_and(|c| c.reason == CONTESTED) {
        Owner::Contested
    } else if condition.is_some_and(|c| c.status == "True") {
        Owner::Cleared
    } else {
        Owner::Us
    }
}

pub(super) fn is_load_balancer(service: &Service) -> bool {
    service.spec.as_ref().and_then(|spec| spec.type_.as_deref()) == Some("LoadBalancer")
}

pub(super) fn class(service: &Service) -> Option<&str> {
    service.spec.as_ref()?.load_balancer_class.as_deref()
}

pub(super) fn condition(service: &Service) -> Option<&Condition> {
    condition_of(service, CONDITION)
}

/// Returns whether the Service's pool addresses are known to have never been announced.
pub(super) fn is_tentative(service: &Service) -> bool {
    condition_of(service, ANNOUNCED).is_some_and(|condition| condition.status == "False")
}

fn condition_of<'a>(service: &'a Service, kind: &str) -> Option<&'a Condition> {
    let conditions = service.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().find(|condition| condition.type_ == kind)
}

fn ingress(service: &Service) -> impl Iterator<Item = Option<&String>> {
    let balancer = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    balancer.into_iter().flat_map(|balancer| balancer.ingress.iter().flatten()).map(|ingress| ingress.ip.as_ref())
}

pub(super) fn has_ingress(service: &Service) -> bool {
    ingress(service).next().is_some()
}

pub(super) fn addresses(service: &Service) -> Vec<IpAddr> {
    ingress(service).filter_map(|ip| ip?.parse().ok()).collect()
}

fn ports(service: &Service) -> Option<&[PortStatus]> {
    service.status.as_ref()?.load_balancer.as_ref()?.ingress.as_ref()?.first()?.ports.as_deref()
}

/// Returns the ports in `wanted` that the Service's status shows as served by the load balancer. A status that Xebec 0.3 wrote lists no
/// ports, which means that all are served.
pub(super) fn granted_ports(service: &Service, wanted: &BTreeSet<Port>) -> BTreeSet<Port> {
    match ports(service) {
        Some(listed) => {
            let served = listed.iter().filter(|one| one.error.is_none());
            served.map(|one| (one.protocol.clone(), one.port)).filter(|port| wanted.contains(port)).collect()
        }
        None if has_ingress(service) => wanted.clone(),
        None => BTreeSet::new(),
    }
}

/// Returns whether the Service's addresses are those that this controller has named in its condition, whatever words stand beside them.
fn has_our_ingress(service: &Service) -> bool {
    condition(service).is_some_and(|condition| {
        let named = Vec::from_iter(condition.message.split([' ', ',']).filter_map(|word| word.parse::<IpAddr>().ok()));
        condition.status == "True" && named == addresses(service)
    })
}

fn served_at(addresses: &[IpAddr]) -> String {
    let texts: Vec<String> = addresses.iter().map(IpAddr::to_string).collect();
    format!("served at {}", texts.join(", "))
}

/// The status that a Service should have.
#[derive(Debug, Default)]
pub(super) struct Desired {
    ports: Vec<PortStatus>,
    node_selector: Option<String>,
    /// The message of the Service's status condition that says which nodes announce the Service's addresses on the network.
    pub holders: Option<String>,
    pub addresses: Vec<IpAddr>,
    pub reason: &'static str,
    pub message: String,
}

impl Desired {
    /// Builds the desired status from an assignment's result. `holders` lists the nodes that announce each pool address.
    pub fn of(
        request: &Request,
        result: Result<Assignment, Unassigned>,
        holders: &BTreeMap<IpAddr, Vec<String>>,
    ) -> Self {
        let Assignment { addresses, place, ports } = match result {
            Ok(assignment) => assignment,
            Err(error) => return Self::pending(error.reason(), error.to_string()),
        };
        let ports = ports.into_iter().map(|((protocol, port), error)| PortStatus {
            protocol,
            port,
            error: error.map(|_| PORT_UNAVAILABLE.to_owned()),
        });
        let held = addresses.iter().filter_map(|address| {
            Some(format!("{address} is announced by node {}", holders.get(address)?.join(" or ")))
        });
        Self {
            ports: ports.collect(),
            node_selector: request.node_selector_text().filter(|_| !place.is_pool()),
            holders: held.reduce(|a, b| format!("{a}; {b}")),
            reason: if place.is_pool() { POOL_ADDRESS } else { "NodeAddresses" },
            message: served_at(&addresses),
            addresses,
        }
    }

    /// Returns the message for the Event about a Service's load balancer addresses. If the Service got the nodes' own addresses, the
    /// message also names the Node label that makes a node serve the Service on all of the node's addresses. That hint is for users of k3s,
    /// who expect this behavior.
    pub fn event_message(&self) -> String {
        match self.reason {
            "NodeAddresses" => format!(
                "{}; to serve at a node's other addresses too, and at localhost below port 10000, label it xebec.io/load-balancer-all-addresses=true",
                self.message
            ),
            _ => self.message.clone(),
        }
    }

    pub fn contested() -> Self {
        let message = "another controller keeps removing the addresses: start the masters with --disable servicelb, or remove that \
                       controller and create the Service again";
        Self::pending(CONTESTED, message.to_owned())
    }

    /// Returns the desired status of a Service without a `loadBalancerClass` that is left to another load balancer controller. `example` is
    /// a Service that the other controller serves, and is named in the status message.
    pub fn left_to_other(example: &Service) -> Self {
        let message = format!(
            "left to the controller that serves Service {}/{}. Create this Service with spec.loadBalancerClass {CLASS} to have Xebec \
             serve it. If that controller was removed, clear the status that it has left: {}",
            example.namespace(),
            example.name(),
            clear_command(example)
        );
        Self::pending("OtherController", message)
    }

    fn pending(reason: &'static str, message: String) -> Self {
        Self { reason, message, ..Self::default() }
    }

    /// Returns the strategic merge patch for the status, or `None` if the Service's status is up to date.
    pub fn patch(&self, service: &Service, now: Timestamp) -> Option<Value> {
        let (old, old_selector) = (condition(service), condition_of(service, NODE_SELECTOR));
        let has_selector = old_selector.map(|c| &c.message) == self.node_selector.as_ref();
        if old.is_some_and(|c| c.reason == self.reason && c.message == self.message)
            && addresses(service) == self.addresses
            && ports(service).unwrap_or_default() == self.ports
            && has_selector
        {
            return None;
        }
        let status = if self.addresses.is_empty() { "False" } else { "True" };
        let since = old.filter(|c| c.status == status).map_or(now, |c| c.last_transition_time.0);
        let mut ingress: Vec<Value> = self.addresses.iter().map(|ip| json!({"ip": ip, "ipMode": "VIP"})).collect();
        if let Some(first) = ingress.first_mut() {
            first["ports"] = json!(self.ports);
        }
        let condition = json!({"type": CONDITION, "status": status, "reason": self.reason, "message": self.message,
            "lastTransitionTime": Time(since)});
        let mut conditions = vec![condition];
        if self.reason == POOL_ADDRESS && addresses(service).iter().all(|former| !self.addresses.contains(former)) {
            conditions.push(json!({"type": ANNOUNCED, "status": "False", "reason": "Tentative",
                "message": "no node has announced the address yet", "lastTransitionTime": Time(now)}));
        }
        if !has_selector {
            conditions.push(match &self.node_selector {
                Some(labels) => {
                    json!({"type": NODE_SELECTOR, "status": "True", "reason": "K3sLabels", "message": labels,
                    "lastTransitionTime": Time(now)})
                }
                None => json!({"type": NODE_SELECTOR, "$patch": "delete"}),
            });
        }
        Some(json!({"loadBalancer": {"ingress": ingress}, "conditions": conditions}))
    }

    /// Returns the strategic merge patch for the condition that names the announcing nodes, or `None` if it is up to date.
    pub fn holders_patch(&self, service: &Service, now: Timestamp) -> Option<Value> {
        let condition = match &self.holders {
            same if same.as_ref() == condition_of(service, ANNOUNCED).map(|c| &c.message) => {
                return None;
            }
            Some(message) => {
                json!({"type": ANNOUNCED, "status": "True", "reason": "Elected", "message": message, "lastTransitionTime": Time(now)})
            }
            None if self.reason == POOL_ADDRESS && is_tentative(service) => return None,
            None => json!({"type": ANNOUNCED, "$patch": "delete"}),
        };
        Some(json!({"conditions": [condition]}))
    }
}

/// Returns the strategic merge patch that removes this controller's entries from the status.
pub(super) fn release(service: &Service) -> Value {
    let conditions = [CONDITION, ANNOUNCED, NODE_SELECTOR].map(|kind| json!({"type": kind, "$patch": "delete"}));
    let mut status = json!({"conditions": conditions});
    if has_our_ingress(service) {
        status["loadBalancer"] = json!({"ingress": null});
    }
    status
}

/// Returns the kubectl command that removes the addresses that another load balancer controller left in the Service's status.
pub(super) fn clear_command(service: &Service) -> String {
    let patch = json!({"status": {"loadBalancer": {"ingress": null}}});
    format!("kubectl -n {} patch service {} --subresource=status -p '{patch}'", service.namespace(), service.name())
}
