//! Builds the DNS records for the cluster's names from the state of its Services.
//!
//! This module does no I/O: it takes that state and a classified name, and returns records. It must not know about DNS messages or sockets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use hickory_proto::rr::rdata::{A, AAAA, NS, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{Name, RData, Record, RecordType};

use super::names::{NameKind, dashed, dashed_address};
use crate::services::{Endpoint, ServiceInfo, ServiceState};

/// The TTL of the cluster's records. It is short, since endpoints come and go.
pub(super) const TTL_SECONDS: u32 = 5;
/// The version of the Kubernetes DNS specification that the cluster DNS follows.
const SPECIFICATION: &str = "1.1.0";
/// The most records in one response; more would not fit in a message anyway.
const MAX_RECORDS: usize = 1000;

/// The result of looking up a name in the cluster's records.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Lookup {
    /// The DNS name exists, and these are the answer and additional records for it. There are no answers if the name has no record of the
    /// queried type.
    Records { answers: Vec<Record>, additionals: Vec<Record> },
    /// The name is an alias (CNAME) of a name outside the cluster, which must be looked up next.
    Alias(Name),
    /// There is no such name.
    NoName,
    /// The DNS name does not belong to the cluster, so the query must be forwarded to the upstream resolvers.
    Elsewhere,
}

/// The cluster's DNS zone: its domain, and the state of Services from which queries are answered.
pub(super) struct Zone<'a> {
    pub(super) name: &'a Name,
    pub(super) server: IpAddr,
    pub(super) state: &'a ServiceState,
}

fn records(answers: Vec<Record>) -> Lookup {
    Lookup::Records { answers, additionals: Vec::new() }
}

/// Builds the A or AAAA records for those addresses that match the query's record type.
fn addresses(name: &Name, kind: RecordType, addresses: impl Iterator<Item = IpAddr>) -> Vec<Record> {
    let matches = |address: &IpAddr| match kind {
        RecordType::A => address.is_ipv4(),
        RecordType::AAAA => address.is_ipv6(),
        RecordType::ANY => true,
        _ => false,
    };
    let unique: BTreeSet<IpAddr> = addresses.filter(matches).take(MAX_RECORDS).collect();
    let record = |address| {
        let data = match address {
            IpAddr::V4(address) => RData::A(A(address)),
            IpAddr::V6(address) => RData::AAAA(AAAA(address)),
        };
        Record::from_rdata(name.clone(), TTL_SECONDS, data)
    };
    unique.into_iter().map(record).collect()
}

fn asks(kind: RecordType, for_type: RecordType) -> bool {
    kind == for_type || kind == RecordType::ANY
}

impl Zone<'_> {
    /// Looks up the records of `name` in the cluster's zone. `classify` says what the name refers to, such as a Service or a pod.
    pub(super) fn find(&self, name: &Name, classify: &NameKind, kind: RecordType) -> Lookup {
        match classify {
            NameKind::Apex => records(self.apex(name, kind)),
            NameKind::Version => {
                let text = RData::TXT(TXT::new(vec![SPECIFICATION.to_owned()]));
                let answer = asks(kind, RecordType::TXT).then(|| Record::from_rdata(name.clone(), TTL_SECONDS, text));
                records(answer.into_iter().collect())
            }
            NameKind::Server => records(addresses(name, kind, std::iter::once(self.server))),
            NameKind::Empty => records(Vec::new()),
            NameKind::Namespace(namespace) if self.state.has_namespace(namespace) => records(Vec::new()),
            NameKind::Namespace(_) | NameKind::Nothing => Lookup::NoName,
            NameKind::Service { namespace, service } => self.service(name, namespace, service, kind),
            NameKind::Port { namespace, service, port, protocol } => {
                self.port(name, namespace, service, port, protocol, kind)
            }
            NameKind::Endpoint { namespace, service, hostname } => {
                self.endpoint(name, namespace, service, hostname, kind)
            }
            NameKind::Pod { address } => records(addresses(name, kind, std::iter::once(*address))),
            NameKind::Reverse(address) => self.reverse(name, *address, kind),
            NameKind::Outside => Lookup::Elsewhere,
        }
    }

    /// Returns the zone's SOA record, which also sets how long negative answers may be cached.
    pub(super) fn soa(&self) -> Record {
        let hostmaster = self.name.prepend_label("hostmaster").unwrap_or_else(|_| self.name.clone());
        let soa = SOA::new(self.server_name(), hostmaster, 1, 7200, 1800, 86_400, TTL_SECONDS);
        Record::from_rdata(self.name.clone(), TTL_SECONDS, RData::SOA(soa))
    }

    fn server_name(&self) -> Name {
        let dns = self.name.prepend_label("dns").and_then(|dns| dns.prepend_label("ns"));
        dns.unwrap_or_else(|_| self.name.clone())
    }

    fn apex(&self, name: &Name, kind: RecordType) -> Vec<Record> {
        let mut answers = Vec::new();
        if asks(kind, RecordType::SOA) {
            answers.push(self.soa());
        }
        if asks(kind, RecordType::NS) {
            answers.push(Record::from_rdata(name.clone(), TTL_SECONDS, RData::NS(NS(self.server_name()))));
        }
        answers
    }

    fn service(&self, name: &Name, namespace: &str, service: &str, kind: RecordType) -> Lookup {
        let Some(service) = self.state.service(namespace, service) else {
            return Lookup::NoName;
        };
        if let Some(target) = &service.external_name {
            return alias(target);
        }
        if service.headless && self.endpoints(service).next().is_none() {
            // As with every name server that reads endpoints: no endpoints, no name.
            return Lookup::NoName;
        }
        if kind == RecordType::SRV {
            return self.ports(name, service, |_, _| true);
        }
        if service.headless {
            records(addresses(name, kind, self.endpoints(service).map(|endpoint| endpoint.address)))
        } else {
            records(addresses(name, kind, service.cluster_ips.iter().copied()))
        }
    }

    /// Returns the Service's endpoints that get DNS records: the ready ones, or all if the Service publishes not-ready addresses.
    fn endpoints<'s>(&'s self, service: &'s ServiceInfo) -> impl Iterator<Item = &'s Endpoint> {
        let slices = self.state.slices(&service.key()).collect::<Vec<_>>();
        slices
            .into_iter()
            .flat_map(|slice| &slice.endpoints)
            .filter(|endpoint| endpoint.ready || service.publish_not_ready)
    }

    fn port(
        &self,
        name: &Name,
        namespace: &str,
        service: &str,
        port: &str,
        protocol: &str,
        kind: RecordType,
    ) -> Lookup {
        let Some(service) = self.state.service(namespace, service) else {
            return Lookup::NoName;
        };
        if let Some(target) = &service.external_name {
            return alias(target);
        }
        let matches = |found_port: &str, found_protocol: &str| {
            found_protocol == protocol && found_port.eq_ignore_ascii_case(port)
        };
        match self.ports(name, service, matches) {
            Lookup::Records { answers, .. } if answers.is_empty() => Lookup::NoName,
            // As in CoreDNS, the name of a port has the addresses of its targets.
            Lookup::Records { additionals, .. } if !asks(kind, RecordType::SRV) => {
                let targets = additionals.iter().filter_map(|one| one.data.ip_addr());
                records(addresses(name, kind, targets))
            }
            found => found,
        }
    }

    /// Returns the SRV records of the Service's ports whose name and protocol `matches` accepts, together with the address records of their
    /// targets.
    fn ports(&self, name: &Name, service: &ServiceInfo, matches: impl Fn(&str, &str) -> bool) -> Lookup {
        let Some(base) = self.service_name(service) else {
            return Lookup::NoName;
        };
        let mut targets: Vec<(Name, u16, Vec<IpAddr>)> = Vec::new();
        if service.headless {
            for slice in self.state.slices(&service.key()) {
                let ports = slice.ports.iter().filter(|port| matches(&port.name, port.protocol.lowercase()));
                let mut ports = ports.peekable();
                if ports.peek().is_none() {
                    continue;
                }
                let named = slice.endpoints.iter().filter(|e| e.ready || service.publish_not_ready);
                let named = named.filter_map(|e| Some((base.prepend_label(endpoint_label(e)).ok()?, e.address)));
                let room = MAX_RECORDS - targets.len();
                let named: Vec<_> = named.take(room).collect();
                let all =
                    ports.flat_map(|port| named.iter().map(|(target, ip)| (target.clone(), port.port, vec![*ip])));
                targets.extend(all.take(room));
            }
        } else {
            let ports = service.ports.iter().filter(|port| matches(&port.name, port.protocol.lowercase()));
            targets.extend(ports.take(MAX_RECORDS).map(|port| (base.clone(), port.port, service.cluster_ips.clone())));
        }
        srv_records(name, targets)
    }

    fn endpoint(&self, name: &Name, namespace: &str, service: &str, hostname: &str, kind: RecordType) -> Lookup {
        let Some(service) = self.state.service(namespace, service) else {
            return Lookup::NoName;
        };
        let named = |endpoint: &&Endpoint| match &endpoint.hostname {
            Some(own) => own.eq_ignore_ascii_case(hostname),
            None => dashed_address(hostname) == Some(endpoint.address),
        };
        let found: Vec<IpAddr> = self.endpoints(service).filter(named).map(|endpoint| endpoint.address).collect();
        if found.is_empty() {
            return Lookup::NoName;
        }
        if kind != RecordType::SRV {
            return records(addresses(name, kind, found.into_iter()));
        }
        let key = service.key();
        let slices = self.state.slices(&key);
        let own = slices.filter(|slice| slice.endpoints.iter().any(|endpoint| named(&endpoint)));
        let ports: BTreeSet<u16> = own.flat_map(|slice| &slice.ports).map(|port| port.port).collect();
        let targets = ports.into_iter().take(MAX_RECORDS).map(|port| (name.clone(), port, found.clone()));
        srv_records(name, targets.collect())
    }

    fn reverse(&self, name: &Name, address: IpAddr, kind: RecordType) -> Lookup {
        let mut targets = BTreeSet::new();
        if let Some(service) = self.state.service_of_cluster_ip(address) {
            targets.extend(self.service_name(service));
        } else {
            for service in self.state.services_of_endpoint(address) {
                let Some(base) = self.service_name(service) else {
                    continue;
                };
                for endpoint in self.endpoints(service).filter(|endpoint| endpoint.address == address) {
                    targets.extend(base.prepend_label(endpoint_label(endpoint)));
                }
            }
        }
        if targets.is_empty() {
            return Lookup::Elsewhere;
        }
        let pointer = |target| Record::from_rdata(name.clone(), TTL_SECONDS, RData::PTR(PTR(target)));
        let targets = targets.into_iter().filter(|_| asks(kind, RecordType::PTR));
        records(targets.take(MAX_RECORDS).map(pointer).collect())
    }

    fn service_name(&self, service: &ServiceInfo) -> Option<Name> {
        let labels = [service.name.as_str(), service.namespace.as_str(), "svc"];
        labels.iter().rev().try_fold(self.name.clone(), |name, label| name.prepend_label(*label)).ok()
    }
}

/// Builds the SRV records for `targets`, each of which has a name, a port and addresses.
fn srv_records(name: &Name, targets: Vec<(Name, u16, Vec<IpAddr>)>) -> Lookup {
    // With two address families a pod is in two slices, and with two ports twice in each.
    let (mut ports, mut hosts) = (BTreeSet::new(), BTreeMap::<Name, Vec<IpAddr>>::new());
    for (target, port, ips) in targets {
        hosts.entry(target.clone()).or_default().extend(ips);
        ports.insert((target, port));
    }
    let weight = (100 / u16::try_from(ports.len().max(1)).unwrap_or(100)).max(1);
    let answers = ports.into_iter().map(|(target, port)| {
        let data = RData::SRV(SRV::new(0, weight, port, target));
        Record::from_rdata(name.clone(), TTL_SECONDS, data)
    });
    let additionals = hosts.into_iter().flat_map(|(target, ips)| addresses(&target, RecordType::ANY, ips.into_iter()));
    let (answers, additionals) = (answers.collect(), additionals.collect());
    Lookup::Records { answers, additionals }
}

fn endpoint_label(endpoint: &Endpoint) -> String {
    endpoint.hostname.clone().unwrap_or_else(|| dashed(endpoint.address))
}

fn alias(target: &str) -> Lookup {
    match Name::from_utf8(target) {
        Ok(mut target) => {
            target.set_fqdn(true);
            Lookup::Alias(target)
        }
        Err(_) => Lookup::NoName,
    }
}

#[cfg(test)]
mod tests;
