//! Finds the policies that allow DNS only to the pods of CoreDNS. Xebec applies such a rule to its built-in DNS, but other programs that
//! enforce policies do not, because that DNS runs on the node.

use std::net::IpAddr;

use crate::explain::{Connection, Endpoint};
use crate::pod::Pod;
use crate::policy::{Peer, Policy, Protocol};
use crate::state::State;

impl State {
    /// Returns the policies that allow queries to the cluster DNS by a selector, while no rule for the same pods allows its `address`. That
    /// address is the node's, and `blocks_match_node` tells whether an `ipBlock` can allow it. The state must contain the namespace
    /// `kube-system`.
    pub fn policies_that_need_dns_pods(&self, address: IpAddr, blocks_match_node: bool) -> Vec<&Policy> {
        let dns = Pod::cluster_dns(vec![address]);
        let to = Endpoint { ip: address, pod: Some(&dns) };
        let query = Connection { from: to, to, protocol: Protocol::Udp, port: 53, is_from_own_node: false };
        let allowing = |is_dns: &dyn Fn(&Peer) -> bool| {
            let allows = |policy: &&Policy| {
                let mut rules = policy.egress.iter().flatten();
                rules.any(|rule| rule.has_port_of(&query) && rule.peers.iter().any(is_dns))
            };
            Vec::from_iter(self.policies.values().filter(allows))
        };
        let by_address = allowing(&|peer| if blocks_match_node { peer.contains(address) } else { *peer == Peer::Any });
        let mut policies = allowing(&|peer| !peer.contains(address) && self.peer_selects(peer, &dns));
        policies.retain(|policy| !by_address.iter().any(|other| covers(other, policy)));
        policies
    }
}

/// Returns whether `one` applies to all pods of `other`, as far as that is plain from their selectors.
fn covers(one: &Policy, other: &Policy) -> bool {
    one.key.namespace == other.key.namespace && (one.pods.is_empty() || one.pods == other.pods)
}
