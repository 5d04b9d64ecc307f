//! Explains whether NetworkPolicies allow one connection, and which policies decide that.

use std::fmt;
use std::net::IpAddr;

use crate::pod::Pod;
use crate::policy::{Direction, Peer, Policy, Port, Ports, Protocol, Rule};
use crate::state::State;

/// One end of a connection.
#[derive(Debug, Clone, Copy)]
pub struct Endpoint<'a> {
    pub ip: IpAddr,
    /// The pod at this end of the connection, or `None` if no pod in the pod network has its address.
    pub pod: Option<&'a Pod>,
}

/// A network connection to check against the NetworkPolicies. It is described by its first packet, after a Service's address has been
/// translated to an endpoint's.
#[derive(Debug, Clone, Copy)]
pub struct Connection<'a> {
    pub from: Endpoint<'a>,
    pub to: Endpoint<'a>,
    pub protocol: Protocol,
    pub port: u16,
    /// Whether the connection comes from the node on which the destination pod runs.
    pub is_from_own_node: bool,
}

/// The verdict of the policies at one end of a connection.
#[derive(Debug)]
enum Verdict<'a> {
    /// NetworkPolicies do not apply to this end of the connection, for the given reason.
    Exempt(&'static str),
    /// How each NetworkPolicy that isolates the pod matches the connection. The list is empty if no policy isolates the pod.
    Policies(Vec<Finding<'a>>),
}

/// The result of matching each rule of one policy against a connection.
#[derive(Debug)]
struct Finding<'a> {
    policy: &'a Policy,
    rules: Vec<RuleMatch<'a>>,
}

#[derive(Debug)]
struct RuleMatch<'a> {
    rule: &'a Rule,
    peer: bool,
    port: bool,
}

impl RuleMatch<'_> {
    fn allows(&self) -> bool {
        self.peer && self.port
    }
}

impl Verdict<'_> {
    fn allows(&self) -> bool {
        match self {
            Self::Exempt(_) => true,
            Self::Policies(findings) => {
                let mut rules = findings.iter().flat_map(|finding| &finding.rules);
                findings.is_empty() || rules.any(RuleMatch::allows)
            }
        }
    }
}

/// An explanation of whether NetworkPolicies allow a connection. It holds the verdicts for the source's egress and the destination's
/// ingress, which must both allow it. `Display` prints it as a report.
#[derive(Debug)]
pub struct Explanation<'a> {
    connection: Connection<'a>,
    egress: Verdict<'a>,
    ingress: Verdict<'a>,
}

impl Explanation<'_> {
    pub fn is_allowed(&self) -> bool {
        self.egress.allows() && self.ingress.allows()
    }
}

impl State {
    /// Explains whether the policies allow a connection. The state must contain the policies and the namespaces of both ends.
    pub fn explain<'a>(&'a self, connection: Connection<'a>) -> Explanation<'a> {
        Explanation {
            connection,
            egress: self.verdict(&connection, Direction::Egress),
            ingress: self.verdict(&connection, Direction::Ingress),
        }
    }

    fn verdict<'a>(&'a self, connection: &Connection<'a>, direction: Direction) -> Verdict<'a> {
        let (subject, other) = match direction {
            Direction::Egress => (connection.from, connection.to),
            Direction::Ingress => (connection.to, connection.from),
        };
        let Some(pod) = subject.pod else {
            return Verdict::Exempt("policies apply only to pods in the pod network");
        };
        if subject.ip == other.ip {
            return Verdict::Exempt("a pod always reaches itself");
        }
        if connection.is_from_own_node {
            return Verdict::Exempt("a node always reaches its own pods");
        }
        // The DNS on each node stands in for pods of kube-system only as a peer.
        if pod.is_cluster_dns() {
            return Verdict::Exempt("the built-in DNS is never isolated");
        }
        let meet = |rule: &'a Rule| RuleMatch {
            rule,
            peer: rule.peers.iter().any(|peer| self.includes(peer, other)),
            port: rule.has_port_of(connection),
        };
        let findings = self.policies_of(pod).filter_map(|policy| {
            let rules = policy.rules(direction)?.iter().map(meet).collect();
            Some(Finding { policy, rules })
        });
        Verdict::Policies(findings.collect())
    }

    fn includes(&self, peer: &Peer, endpoint: Endpoint<'_>) -> bool {
        let is_dns = endpoint.pod.is_some_and(Pod::is_cluster_dns);
        match peer {
            Peer::Any | Peer::Block { .. } if !is_dns => peer.contains(endpoint.ip),
            _ => endpoint.pod.is_some_and(|pod| self.peer_selects(peer, pod)),
        }
    }
}

impl Rule {
    pub(crate) fn has_port_of(&self, connection: &Connection<'_>) -> bool {
        self.ports.is_empty() || self.ports.iter().any(|port| port.has(connection))
    }
}

impl Port {
    fn has(&self, connection: &Connection<'_>) -> bool {
        let is_named = |name, pod: &Pod| {
            let mut numbers = pod.ports_named(name, self.protocol);
            numbers.any(|number| number == connection.port)
        };
        self.protocol == connection.protocol
            && match &self.ports {
                Ports::All => true,
                Ports::Range(first, last) => (*first..=*last).contains(&connection.port),
                Ports::Named(name) => connection.to.pod.is_some_and(|pod| is_named(name, pod)),
            }
    }
}

fn word(is_allowed: bool) -> &'static str {
    if is_allowed { "allowed" } else { "denied" }
}

impl fmt::Display for Explanation<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Connection { from, to, protocol, port, .. } = self.connection;
        let verdict = word(self.is_allowed());
        writeln!(f, "{from} to {to}, {protocol} port {port}: {verdict}")?;
        write_verdict(f, Direction::Egress, &self.egress)?;
        write_verdict(f, Direction::Ingress, &self.ingress)
    }
}

fn write_verdict(f: &mut fmt::Formatter<'_>, direction: Direction, verdict: &Verdict<'_>) -> fmt::Result {
    let (end, preposition, other) = match direction {
        Direction::Egress => ("from the source", "to", "destination"),
        Direction::Ingress => ("to the destination", "from", "source"),
    };
    write!(f, "  {direction} {end}: {}", word(verdict.allows()))?;
    let findings = match verdict {
        Verdict::Exempt(reason) => return writeln!(f, ", {reason}"),
        Verdict::Policies(findings) if findings.is_empty() => {
            return writeln!(f, ", no policy isolates the pod");
        }
        Verdict::Policies(findings) => findings,
    };
    writeln!(f)?;
    for Finding { policy, rules } in findings {
        let empty = if rules.is_empty() { " and has no rules" } else { "" };
        writeln!(f, "    NetworkPolicy {} isolates the pod{empty}", policy.key)?;
        for (index, RuleMatch { rule, peer, port }) in rules.iter().enumerate() {
            let outcome = match (peer, port) {
                (true, true) => "allows it".to_owned(),
                (true, false) => "does not match the port".to_owned(),
                (false, true) => format!("does not match the {other}"),
                (false, false) => format!("matches neither the {other} nor the port"),
            };
            let (peers, ports) = (list(&rule.peers, "nobody"), list(&rule.ports, "any port"));
            writeln!(f, "      spec.{direction}[{index}] {outcome}: {preposition} {peers}, on {ports}")?;
        }
    }
    Ok(())
}

fn list(items: &[impl ToString], if_empty: &str) -> String {
    let texts: Vec<_> = items.iter().map(ToString::to_string).collect();
    if texts.is_empty() { if_empty.to_owned() } else { texts.join(" or ") }
}

impl fmt::Display for Endpoint<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.pod {
            Some(pod) => write!(f, "{} ({})", pod.key, self.ip),
            None => self.ip.fmt(f),
        }
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let selected = |what: &str, selector: &crate::Selector| {
            if selector.is_empty() { format!("all {what}") } else { format!("{what} with {selector}") }
        };
        match self {
            Self::Any => f.write_str("anywhere"),
            Self::Block { cidr, except } => {
                cidr.0.fmt(f)?;
                except.iter().try_for_each(|one| write!(f, " except {}", one.0))
            }
            Self::Pods { namespace, pods } => {
                write!(f, "{} in namespace {namespace}", selected("pods", pods))
            }
            Self::Namespaces { namespaces, pods } => {
                let namespaces = selected("namespaces", namespaces);
                write!(f, "{} in {namespaces}", selected("pods", pods))
            }
        }
    }
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let protocol = self.protocol;
        match &self.ports {
            Ports::All => write!(f, "any {protocol} port"),
            Ports::Range(first, last) if first == last => write!(f, "{protocol} port {first}"),
            Ports::Range(first, last) => write!(f, "{protocol} ports {first}-{last}"),
            Ports::Named(name) => write!(f, "{protocol} port {name:?}"),
        }
    }
}

#[cfg(test)]
mod tests;
