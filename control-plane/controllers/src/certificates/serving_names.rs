//! Decides which names a node's serving certificate may have (docs/adr/0140-names-in-serving-certificates.md). It does no I/O.
//!
//! One CA signs the certificates of both the API server and the nodes, and each node writes the addresses in its own Node object. So it is
//! not enough that the Node lists a name: the name must also not belong to the API server, to a Service or to another machine.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use k8s_openapi::api::core::v1::{Node, NodeAddress};

use super::request::ParsedCsr;
use crate::options::AddressBlock;
use crate::support::Meta;

/// The name of the ConfigMap in `kube-system` that lists the names in the masters' API certificates. Each key is a master's name, and its
/// value is the space-separated names in that master's certificate. The first of them is the master's advertise address.
pub const MASTER_NAMES: &str = "xebec-master-names";
/// The label with which an administrator marks a Node as running on a master's machine. A node cannot set this label on itself.
const ON_MASTER: &str = "node-restriction.kubernetes.io/xebec-master";
/// The host names and addresses that refer to the API server in every cluster, other than those that end in `.svc`.
const API_NAMES: [&str; 5] = ["kubernetes", "kubernetes.default", "localhost", "127.0.0.1", "::1"];

/// The party that already owns a DNS name or IP address that a node has requested for its serving certificate.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Owner {
    #[error("the API")]
    Api,
    #[error("the master {0}")]
    Master(String),
    #[error("Services")]
    Services,
    #[error("the Node {0}")]
    Node(String),
}

/// The host names and addresses that the cluster knows from sources other than the requesting node. A node's request for a serving
/// certificate is checked against them.
pub(super) struct KnownNames<'a> {
    pub(super) cluster_domain: &'a str,
    /// Whether every Node is assumed to run on a master's machine, as if it had the label [`ON_MASTER`].
    pub(super) all_nodes_are_on_masters: bool,
    /// The data of the ConfigMap [`MASTER_NAMES`]: for each master, the space-separated names in its API certificate.
    pub(super) masters: BTreeMap<String, String>,
    /// The addresses in the endpoints of the Service `default/kubernetes`. They identify the masters whose Xebec version is too old to list
    /// their names in the ConfigMap [`MASTER_NAMES`].
    pub(super) api_addresses: Vec<String>,
    pub(super) service_ranges: Vec<AddressBlock>,
    pub(super) load_balancer_pool: &'a [RangeInclusive<IpAddr>],
    /// Returns the Nodes that have the given name among their [`claimed_names`].
    pub(super) nodes_with: &'a dyn Fn(&str) -> Vec<String>,
}

/// Why a request is not approved. It stays pending, so an administrator can still approve it.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Objection {
    #[error("{0} is not among the addresses of the Node")]
    NotListed(String),
    #[error("{0:?} is not the name of one host")]
    NotAHost(String),
    #[error("{0}")]
    Taken(Taken),
}

/// A name that a node has requested for its serving certificate but that also belongs to someone else, together with that owner.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Taken {
    pub(super) name: String,
    owner: Owner,
}

impl fmt::Display for Taken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} belongs to {}", self.name, self.owner)
    }
}

/// Returns the canonical spelling of a name, which is the same for names that TLS clients treat as equal.
fn canonical(name: &str) -> String {
    let name = name.trim_end_matches('.');
    match name.parse::<IpAddr>() {
        Ok(address) => address.to_canonical().to_string(),
        Err(_) => name.to_ascii_lowercase(),
    }
}

fn addresses(node: &Node) -> impl Iterator<Item = &NodeAddress> {
    node.status.iter().flat_map(|s| &s.addresses).flatten()
}

/// Returns the Node's addresses and its name, each in canonical form.
pub(super) fn claimed_names(node: &Node) -> Vec<String> {
    let addresses = addresses(node).map(|address| address.address.as_str());
    addresses.chain([node.name()]).map(canonical).collect()
}

/// Whether a certificate with the name `pattern` is valid for `name`.
fn covers(pattern: &str, name: &str) -> bool {
    let pattern = canonical(pattern);
    match pattern.strip_prefix("*.") {
        Some(domain) => name.split_once('.').is_some_and(|(_, rest)| rest == domain),
        None => pattern == name,
    }
}

impl KnownNames<'_> {
    /// Returns who else owns `name`, a DNS name or IP address that `node` wants in its serving certificate. Returns `None` if it belongs to
    /// nobody but `node`. `name` must be in canonical form.
    fn other_owner(&self, node: &Node, name: &str) -> Option<Owner> {
        let is_on_master =
            self.all_nodes_are_on_masters || node.labels().get(ON_MASTER).is_some_and(|value| value == "true");
        let is_shared = is_on_master && self.is_of_a_masters_machine(name);
        if let Some(owner) = self.owner_in_api(name).filter(|_| !is_shared) {
            return Some(owner);
        }
        if self.is_of_services(name) {
            return Some(Owner::Services);
        }
        let mut nodes = (self.nodes_with)(name).into_iter();
        nodes.find(|other| other != node.name()).map(Owner::Node)
    }

    fn owner_in_api(&self, name: &str) -> Option<Owner> {
        let mut masters = self.masters.iter();
        if let Some((master, _)) = masters.find(|(_, all)| all.split(' ').any(|own| covers(own, name))) {
            return Some(Owner::Master(master.clone()));
        }
        let mut of_api = API_NAMES.into_iter().chain(self.api_addresses.iter().map(String::as_str));
        of_api.any(|own| covers(own, name)).then_some(Owner::Api)
    }

    /// Returns whether `name` is the name of a master, or an IP address in a master's certificate, such as that of a proxy in `--tls-san`.
    fn is_of_a_masters_machine(&self, name: &str) -> bool {
        let mut masters = self.masters.iter();
        let is_address = name.parse::<IpAddr>().is_ok() && !API_NAMES.contains(&name) && !self.is_of_services(name);
        masters.any(|(master, all)| {
            let mut names = all.split(' ');
            master == name || names.next() == Some(name) || is_address && names.any(|own| own == name)
        })
    }

    fn is_of_services(&self, name: &str) -> bool {
        if let Ok(address) = name.parse::<IpAddr>() {
            return self.service_ranges.iter().any(|range| range.contains(address))
                || self.load_balancer_pool.iter().any(|range| range.contains(&address));
        }
        let domain = format!(".{}", canonical(self.cluster_domain));
        name.strip_suffix(&domain).unwrap_or(name).ends_with(".svc")
    }

    /// Reviews a node's serving certificate request, and returns the names to leave out of the certificate. Nodes behind one NAT share
    /// their external address, for example, and must still get a certificate for their internal addresses, which the API server connects
    /// to.
    pub(super) fn review(&self, node: &Node, request: &ParsedCsr) -> Result<Vec<Taken>, Objection> {
        let is_host = |name: &&String| name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b));
        if let Some(name) = request.dns_names.iter().find(|name| !is_host(name)) {
            return Err(Objection::NotAHost(name.clone()));
        }
        let claimed = claimed_names(node);
        let internal = addresses(node).filter(|address| address.type_ == "InternalIP");
        let internal: Vec<_> = internal.map(|address| canonical(&address.address)).collect();
        let addresses = request.addresses.iter().map(IpAddr::to_string);
        let requested: Vec<_> = request.dns_names.iter().cloned().chain(addresses).collect();
        let mut omitted = Vec::new();
        for name in &requested {
            let canonical = canonical(name);
            if !claimed.contains(&canonical) {
                return Err(Objection::NotListed(name.clone()));
            }
            if let Some(owner) = self.other_owner(node, &canonical) {
                let name = name.clone();
                if internal.contains(&canonical) || omitted.len() + 1 == requested.len() {
                    return Err(Objection::Taken(Taken { name, owner }));
                }
                omitted.push(Taken { name, owner });
            }
        }
        Ok(omitted)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Reviews a serving certificate request from the node `n1` for its address 192.0.2.21 and for `name`, and returns the outcome as text.
    /// The Node's status lists `name` as an address of the type `kind`.
    fn review(kind: &str, name: &str) -> String {
        let addresses = json!([{"type": "InternalIP", "address": "192.0.2.21"}, {"type": kind, "address": name}]);
        let node = json!({"metadata": {"name": "n1"}, "status": {"addresses": addresses}});
        let mut request = ParsedCsr::default();
        request.addresses.extend("192.0.2.21".parse::<IpAddr>());
        match name.parse() {
            Ok(address) if kind.ends_with("IP") => request.addresses.push(address),
            _ => request.dns_names.push(name.into()),
        }
        outcome(&serde_json::from_value(node).expect("a node"), &request)
    }

    fn outcome(node: &Node, request: &ParsedCsr) -> String {
        let address = |text: &str| text.parse::<IpAddr>().expect("an address");
        let known = KnownNames {
            cluster_domain: "cluster.local",
            all_nodes_are_on_masters: false,
            masters: [("m1".into(), "192.0.2.1 m1 API.example.org *.lb.example.org 192.0.2.100".into())].into(),
            api_addresses: vec!["192.0.2.2".into()],
            service_ranges: ["10.43.0.0/16", "fd43::/112"].map(|range| range.parse().expect("a range")).into(),
            load_balancer_pool: &[address("192.0.2.200")..=address("192.0.2.210")],
            nodes_with: &|name| match name {
                "n2" | "192.0.2.22" | "203.0.113.1" => vec!["n1".into(), "n2".into()],
                "n1" | "192.0.2.21" => vec!["n1".into()],
                _ => Vec::new(),
            },
        };
        match known.review(node, request) {
            Ok(omitted) => omitted.iter().map(|taken| format!("omits {}", taken.owner)).collect(),
            Err(objection) => objection.to_string(),
        }
    }

    #[test]
    fn serving_certificate_omits_names_that_belong_to_the_api_a_service_or_another_machine() {
        let table = [
            ("Hostname", "n1", ""),
            ("InternalDNS", "n1.cluster.local", ""),
            ("InternalDNS", "n1.svc.example.org", ""),
            ("ExternalIP", "203.0.113.7", ""),
            ("InternalIP", "2001:db8::21", ""),
            ("Hostname", "localhost", "omits the API"),
            ("Hostname", "Kubernetes.Default.", "omits the API"),
            ("ExternalIP", "127.0.0.1", "omits the API"),
            ("ExternalIP", "192.0.2.2", "omits the API"),
            ("InternalDNS", "kubernetes.default.svc", "omits Services"),
            ("InternalDNS", "hook.team.SVC.cluster.local.", "omits Services"),
            ("ExternalIP", "10.43.0.1", "omits Services"),
            ("ExternalIP", "::ffff:10.43.0.1", "omits Services"),
            ("Hostname", "10.43.0.1", "omits Services"),
            ("ExternalIP", "fd43::1", "omits Services"),
            ("ExternalIP", "192.0.2.205", "omits Services"),
            ("Hostname", "m1", "omits the master m1"),
            ("ExternalDNS", "api.example.org", "omits the master m1"),
            ("ExternalDNS", "eu.lb.example.org", "omits the master m1"),
            ("ExternalIP", "192.0.2.100", "omits the master m1"),
            ("Hostname", "n2", "omits the Node n2"),
            ("ExternalIP", "203.0.113.1", "omits the Node n2"),
            ("InternalIP", "192.0.2.22", "192.0.2.22 belongs to the Node n2"),
            ("InternalIP", "192.0.2.1", "192.0.2.1 belongs to the master m1"),
            ("InternalDNS", "*.default.svc", "\"*.default.svc\" is not the name of one host"),
            ("InternalDNS", "a b", "\"a b\" is not the name of one host"),
        ];
        for (kind, name, expected) in table {
            assert_eq!(review(kind, name), expected, "{name}");
        }
    }

    #[test]
    fn serving_csr_is_not_approved_if_none_of_its_names_belongs_only_to_the_node() {
        let node = serde_json::from_value(json!({"metadata": {"name": "kubernetes"}})).expect("a node");
        let asks = |name: &str| ParsedCsr { dns_names: vec![name.into()], ..ParsedCsr::default() };
        assert_eq!(outcome(&node, &asks("kubernetes")), "kubernetes belongs to the API");
        assert_eq!(outcome(&node, &asks("n3")), "n3 is not among the addresses of the Node");
    }

    #[test]
    fn only_a_node_labelled_as_a_master_gets_the_masters_names_in_its_serving_certificate() {
        let addresses = json!([{"type": "InternalIP", "address": "192.0.2.1"}, {"type": "InternalIP", "address": "192.0.2.100"}, {"type": "ExternalDNS", "address": "api.example.org"}]);
        let request = ParsedCsr {
            dns_names: vec!["m1".into(), "api.example.org".into()],
            addresses: vec![[192, 0, 2, 1].into(), [192, 0, 2, 100].into()],
            ..ParsedCsr::default()
        };
        for (label, expected) in [("true", "omits the master m1"), ("false", "192.0.2.1 belongs to the master m1")] {
            let node =
                json!({"metadata": {"name": "m1", "labels": {ON_MASTER: label}}, "status": {"addresses": addresses}});
            assert_eq!(outcome(&serde_json::from_value(node).expect("a node"), &request), expected);
        }
    }
}
