//! Node IPAM: allocates each node one block of pod addresses per address family from the cluster's ranges.
//!
//! A block is in use while it overlaps one that a node names. Blocks that were allocated but are not yet visible on their node are
//! remembered, so that a lagging informer never causes a block to be allocated twice.
//!
//! Upstream: `pkg/controller/nodeipam`.

use std::collections::{BTreeSet, HashMap};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use api_client::{Change, EventType, Informer, ObjectKey, Patch, is_not_found};
use dyn_async::dyn_async;
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use serde_json::json;

use crate::context::{Context, Controller, Queue, enqueue_on_change};
use crate::error::{Error, Outcome};
use crate::options::AddressBlock;
use crate::support::Meta;

pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let nodes = context.informer::<Node>();
    let blocks = Arc::new(Mutex::new(Blocks::default()));
    let seen = blocks.clone();
    // Before the queue hears of a node, so that what others have is known when it is looked at.
    nodes.on_change(move |change| match change {
        Change::Applied { new, .. } => seen.lock().see(new),
        Change::Deleted(node) => seen.lock().remove(node.name()),
    });
    enqueue_on_change(&nodes, queue);
    Arc::new(NodeIpam { context: context.clone(), nodes, blocks })
}

struct NodeIpam {
    context: Context,
    nodes: Informer<Node>,
    blocks: Arc<Mutex<Blocks>>,
}

/// The pod CIDR blocks that are allocated to nodes, including those that were only just assigned.
#[derive(Default)]
struct Blocks {
    of_node: HashMap<String, Vec<String>>,
    /// The first and last address of each allocated block, with its node.
    taken: BTreeSet<((u128, u128), String)>,
    /// The address at which the next search for a free pod CIDR begins, by the index of the cluster CIDR.
    next: HashMap<usize, u128>,
}

impl Blocks {
    /// Records the pod CIDRs (blocks) that are assigned to a node. A stale version of the Node that lists fewer CIDRs does not release
    /// those that the node has been given since.
    fn see(&mut self, node: &Node) {
        let blocks = blocks_of(node);
        let known = self.of_node.get(node.name());
        if !blocks.is_empty() && known.is_none_or(|known| known.get(..blocks.len()).is_none_or(|k| *k != blocks)) {
            let blocks = blocks.into_iter().map(str::to_owned).collect();
            self.set(node.name(), blocks);
        }
    }

    fn set(&mut self, node: &str, blocks: Vec<String>) {
        self.remove(node);
        self.taken.extend(spans(&blocks, node));
        self.of_node.insert(node.to_owned(), blocks);
    }

    fn remove(&mut self, node: &str) {
        for span in spans(&self.of_node.remove(node).unwrap_or_default(), node) {
            self.taken.remove(&span);
        }
    }

    /// Returns the next free pod CIDR of length `prefix` in `cluster`, which is the cluster CIDR with the index `range`. A freed block is
    /// reused last, because the pods of a deleted Node may still run, and other nodes may still have its routes.
    fn find(&mut self, range: usize, cluster: AddressBlock, prefix: u8) -> Option<String> {
        let start = cluster.span().0;
        let next = self.next.get(&range).copied().unwrap_or(start);
        let block = self.first_free(cluster, prefix, next);
        let block = block.or_else(|| self.first_free(cluster, prefix, start))?;
        self.next.insert(range, block.span().1.wrapping_add(1));
        Some(format!("{}/{prefix}", block.address))
    }

    /// Returns the first block of `prefix` bits within `cluster`, starting at the address `from`, that overlaps no allocated block.
    fn first_free(&self, cluster: AddressBlock, prefix: u8, from: u128) -> Option<AddressBlock> {
        let (start, end) = cluster.span();
        let block_at = |number: u128| {
            let address = IpAddr::from(Ipv6Addr::from(number)).to_canonical();
            let is_inside = prefix >= cluster.prefix && (start..=end).contains(&number);
            is_inside.then_some(AddressBlock { address, prefix })
        };
        let mut candidate = block_at(from)?;
        for ((first, last), _) in &self.taken {
            let (own_first, own_last) = candidate.span();
            if *first > own_last {
                break;
            }
            if *last >= own_first {
                candidate = block_at(own_last.max(*last).checked_add(1)?)?;
            }
        }
        Some(candidate)
    }
}

fn spans(blocks: &[String], node: &str) -> Vec<((u128, u128), String)> {
    let blocks = blocks.iter().filter_map(|text| text.parse().ok());
    let span = |block: AddressBlock| (block.span(), node.to_owned());
    blocks.map(span).collect()
}

#[dyn_async]
impl Controller for NodeIpam {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let Some(node) = self.nodes.get(key) else {
            return Ok(());
        };
        if node.is_deleting() || self.lacking(&blocks_of(&node)).is_empty() {
            return Ok(());
        }
        let Some(blocks) = self.reserve(node.name()) else {
            self.record(&node, "CIDRNotAvailable");
            return Err(Error::NotReady(format!("failed to allocate cidr for node {}: no free block", node.name())));
        };
        let spec = json!({"podCIDR": blocks[0], "podCIDRs": blocks});
        let patch = Patch::Merge(json!({"metadata": {"uid": node.uid()}, "spec": spec}));
        match self.context.client.send_patch::<Node>(None, node.name(), "", &patch).await {
            Ok(_) => Ok(()),
            Err(status) => {
                // After any other error the node may have got its blocks, so they stay reserved for the next attempt.
                if (400..500).contains(&status.code) {
                    let mut blocks = self.blocks.lock();
                    blocks.remove(node.name());
                    if let Some(node) = self.nodes.get(key) {
                        blocks.see(&node);
                    }
                }
                if is_not_found(&status) {
                    Ok(())
                } else {
                    self.record(&node, "CIDRAssignmentFailed");
                    Err(status.into())
                }
            }
        }
    }
}

impl NodeIpam {
    fn record(&self, node: &Node, reason: &str) {
        let message = format!("Node {} status is now: {reason}", node.name());
        let recorder = &self.context.recorder;
        recorder.record_for(node, EventType::Normal, reason, message);
    }

    /// Returns the cluster CIDRs from which a node still needs a podCIDR, each with its position in the list of cluster CIDRs. `blocks` are
    /// the node's current podCIDRs. If it has some, but none in an IP family of the cluster, something else manages the node, and the
    /// result is empty.
    fn lacking(&self, blocks: &[impl AsRef<str>]) -> Vec<(usize, AddressBlock)> {
        let all = &self.context.options.cluster_cidrs;
        let has = |range: &AddressBlock| {
            let mut blocks = blocks.iter();
            blocks.any(|block| block.as_ref().contains(':') == range.address.is_ipv6())
        };
        if !blocks.is_empty() && !all.iter().any(has) {
            return Vec::new();
        }
        let all = all.iter().copied().enumerate();
        all.filter(|(_, range)| !has(range)).collect()
    }

    /// Reserves a free pod CIDR for each IP family in which the node has none yet, and returns all pod CIDRs of the node. Returns `None` if
    /// a family has no free CIDR left.
    fn reserve(&self, node: &str) -> Option<Vec<String>> {
        let mut blocks = self.blocks.lock();
        let given = blocks.of_node.get(node).cloned().unwrap_or_default();
        let lacking = self.lacking(&given);
        if lacking.is_empty() {
            return Some(given);
        }
        let options = &self.context.options;
        let found = lacking.into_iter().map(|(range, cluster)| {
            let prefix =
                if cluster.address.is_ipv4() { options.node_cidr_mask_ipv4 } else { options.node_cidr_mask_ipv6 };
            blocks.find(range, cluster, prefix)
        });
        let found = [given, found.collect::<Option<_>>()?].concat();
        blocks.set(node, found.clone());
        Some(found)
    }
}

fn blocks_of(node: &Node) -> Vec<&str> {
    let Some(spec) = &node.spec else {
        return Vec::new();
    };
    match &spec.pod_cidrs {
        Some(all) if !all.is_empty() => all.iter().map(String::as_str).collect(),
        _ => spec.pod_cidr.iter().map(String::as_str).filter(|block| !block.is_empty()).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(cluster: &str, prefix: u8, taken: &[&str], expect: Option<&str>) {
        let mut blocks = Blocks::default();
        for block in taken {
            blocks.set(block, vec![(*block).to_owned()]);
        }
        let free = blocks.find(0, cluster.parse().expect("a block"), prefix);
        assert_eq!(free.as_deref(), expect, "{taken:?}");
    }

    #[test]
    fn first_free_pod_cidr_in_the_cluster_cidr_is_allocated() {
        check("10.42.0.0/16", 24, &[], Some("10.42.0.0/24"));
        check("10.42.0.0/16", 24, &["10.42.0.0/24", "10.42.2.0/24"], Some("10.42.1.0/24"));
        check("10.42.7.9/16", 24, &["10.42.0.0/24"], Some("10.42.1.0/24"));
        check("10.0.0.0/30", 31, &["10.0.0.0/31", "10.0.0.2/31"], None);
        check("fd00:1::/48", 64, &["fd00:1::/64"], Some("fd00:1:0:1::/64"));
        check("10.0.0.0/24", 16, &[], None);
    }

    #[test]
    fn new_pod_cidr_overlaps_no_assigned_cidr_whatever_its_size_or_notation() {
        let range = "10.42.0.0/16";
        check(range, 24, &["10.42.0.0/23"], Some("10.42.2.0/24"));
        check(range, 24, &["10.42.0.64/26"], Some("10.42.1.0/24"));
        check(range, 24, &["10.42.0.1/24"], Some("10.42.1.0/24"));
        check(range, 24, &["10.42.0.0/22", "10.42.1.0/24"], Some("10.42.4.0/24"));
        check(range, 24, &["10.0.0.0/24", "fd00::/64"], Some("10.42.0.0/24"));
        check(range, 22, &["10.42.0.0/24", "10.42.5.0/24"], Some("10.42.8.0/22"));
        check(range, 26, &["10.42.0.0/24", "10.42.1.0/25"], Some("10.42.1.128/26"));
        check(range, 24, &["10.0.0.0/8"], None);
        check("fd00::/48", 64, &["FD00:0::/64"], Some("fd00:0:0:1::/64"));
    }

    #[test]
    fn freed_pod_cidr_is_reused_only_after_all_other_blocks_were_allocated() {
        let (mut blocks, range) = (Blocks::default(), "10.0.0.0/22".parse().expect("a block"));
        let mut given = Vec::new();
        for node in ["a", "b", "c", "d", "e", "f"] {
            if node == "c" {
                blocks.remove("a");
            }
            let block = blocks.find(0, range, 24);
            blocks.set(node, Vec::from_iter(block.clone()));
            given.extend(block);
        }
        assert_eq!(given, [0, 1, 2, 3, 0].map(|n| format!("10.0.{n}.0/24")));
    }
}
