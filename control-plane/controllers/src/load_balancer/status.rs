//! A Service's status as this controller writes it, and what the status says about who serves the Service. Pure.
//!
//! The condition's message lists the addresses that were written. Other addresses are therefore another controller's.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};

use super::assign::{Assignment, Unassigned};
use crate::support::Meta;

const CONDITION: &str = "xebec.io/LoadBalancer";
/// The `loadBalancerClass` that asks for this controller even where another one is the default.
pub(super) const CLASS: &str = "xebec.io/servicelb";
/// The reason of a Service whose addresses another controller keeps removing.
const CONTESTED: &str = "Contested";

/// Who serves a Service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    /// It needs no load balancer.
    Nobody,
    /// Another controller, or a person who writes the status.
    Other,
    /// It has our addresses, or none.
    Us,
    /// Somebody has removed our addresses.
    Cleared,
    /// That has happened too often: it is left alone.
    Contested,
}

pub(super) fn owner(service: &Service) -> Owner {
    let condition = condition(service);
    if !is_load_balancer(service) || service.is_deleting() {
        Owner::Nobody
    } else if class(service).is_some_and(|class| class != CLASS) {
        Owner::Other
    } else if has_ingress(service) {
        if has_our_ingress(service) {
            Owner::Us
        } else {
            Owner::Other
        }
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
    let conditions = service.status.as_ref()?.conditions.as_ref()?;
    conditions
        .iter()
        .find(|condition| condition.type_ == CONDITION)
}

fn ingress(service: &Service) -> impl Iterator<Item = Option<&String>> {
    let balancer = service
        .status
        .as_ref()
        .and_then(|status| status.load_balancer.as_ref());
    balancer
        .into_iter()
        .flat_map(|balancer| balancer.ingress.iter().flatten())
        .map(|ingress| ingress.ip.as_ref())
}

pub(super) fn has_ingress(service: &Service) -> bool {
    ingress(service).next().is_some()
}

pub(super) fn addresses(service: &Service) -> Vec<IpAddr> {
    ingress(service).filter_map(|ip| ip?.parse().ok()).collect()
}

fn has_our_ingress(service: &Service) -> bool {
    condition(service).is_some_and(|c| c.message == served_at(&addresses(service)))
}

fn served_at(addresses: &[IpAddr]) -> String {
    let texts: Vec<String> = addresses.iter().map(IpAddr::to_string).collect();
    format!("served at {}", texts.join(", "))
}

/// The status that a Service should have.
#[derive(Debug)]
pub(super) struct Desired {
    pub addresses: Vec<IpAddr>,
    pub reason: &'static str,
    pub message: String,
}

impl Desired {
    pub fn of(result: Result<Assignment, Unassigned>) -> Self {
        let (reason, addresses) = match result {
            Ok(Assignment::Nodes(addresses)) => ("NodeAddresses", addresses),
            Ok(Assignment::Pool(addresses)) => ("PoolAddress", addresses),
            Err(error) => return Self::pending(error.reason(), error.to_string()),
        };
        let message = served_at(&addresses);
        Self {
            addresses,
            reason,
            message,
        }
    }

    pub fn contested() -> Self {
        let message = "another controller keeps removing the addresses: start the masters with --disable servicelb, or remove that \
                       controller and create the Service again";
        Self::pending(CONTESTED, message.to_owned())
    }

    /// For a Service without a class, in a cluster where another controller serves `example`.
    pub fn left_to_other(example: &Service) -> Self {
        let message = format!(
            "left to the controller that serves Service {}/{}: set spec.loadBalancerClass to {CLASS} to have Xebec serve it",
            example.namespace(),
            example.name()
        );
        Self::pending("OtherController", message)
    }

    fn pending(reason: &'static str, message: String) -> Self {
        Self {
            addresses: Vec::new(),
            reason,
            message,
        }
    }

    /// The strategic merge patch of the status; none if the Service has it.
    pub fn patch(&self, service: &Service, now: Timestamp) -> Option<Value> {
        let old = condition(service);
        if old.is_some_and(|c| c.reason == self.reason && c.message == self.message)
            && addresses(service) == self.addresses
        {
            return None;
        }
        let status = if self.addresses.is_empty() {
            "False"
        } else {
            "True"
        };
        let since = old
            .filter(|c| c.status == status)
            .map_or(now, |c| c.last_transition_time.0);
        let ingress: Vec<Value> = self
            .addresses
            .iter()
            .map(|ip| json!({"ip": ip, "ipMode": "VIP"}))
            .collect();
        let condition = json!({"type": CONDITION, "status": status, "reason": self.reason, "message": self.message,
            "lastTransitionTime": k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(since)});
        Some(json!({"loadBalancer": {"ingress": ingress}, "conditions": [condition]}))
    }
}

/// The strategic merge patch that takes what is ours out of the status.
pub(super) fn release(service: &Service) -> Value {
    let mut status = json!({"conditions": [{"type": CONDITION, "$patch": "delete"}]});
    if has_our_ingress(service) {
        status["loadBalancer"] = json!({"ingress": null});
    }
    status
}
