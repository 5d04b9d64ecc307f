//! Node IPAM: cuts a block of pod addresses out of the cluster's for every node, one of each family.
//!
//! A block is taken while any node names it. Blocks given out but not yet seen on their node are remembered, so that a
//! lagging informer never leads to the same block twice.
//!
//! Upstream: `pkg/controller/nodeipam`.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use api_client::{Change, EventType, Informer, ObjectKey, Patch, is_not_found};
use async_trait::async_trait;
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
    Arc::new(NodeIpam {
        context: context.clone(),
        nodes,
        blocks,
    })
}

struct NodeIpam {
    context: Context,
    nodes: Informer<Node>,
    blocks: Arc<Mutex<Blocks>>,
}

/// The blocks that nodes have or have just been given.
#[derive(Default)]
struct Blocks {
    of_node: HashMap<String, Vec<String>>,
    /// How many nodes name each block.
    taken: HashMap<String, usize>,
    /// For each of the cluster's ranges: all blocks before this one are taken.
    first: Vec<u128>,
}

impl Blocks {
    /// An older form of a node, with fewer blocks, takes nothing back that it was given since.
    fn see(&mut self, node: &Node) {
        let blocks = blocks_of(node);
        let known = self.of_node.get(node.name());
        if !blocks.is_empty()
            && known.is_none_or(|known| known.get(..blocks.len()).is_none_or(|k| *k != blocks))
        {
            let blocks = blocks.into_iter().map(str::to_owned).collect();
            self.set(node.name(), blocks);
        }
    }

    fn set(&mut self, node: &str, blocks: Vec<String>) {
        self.remove(node);
        for block in &blocks {
            *self.taken.entry(block.clone()).or_default() += 1;
        }
        self.of_node.insert(node.to_owned(), blocks);
    }

    fn remove(&mut self, node: &str) {
        for block in self.of_node.remove(node).into_iter().flatten() {
            if let Some(count) = self.taken.get_mut(&block) {
                *count -= 1;
                if *count == 0 {
                    self.taken.remove(&block);
                    self.first.clear();
                }
            }
        }
    }

    /// The first free block of the range with this number.
    fn find(&mut self, range: usize, cluster: AddressBlock, prefix: u8) -> Option<String> {
        if self.first.len() <= range {
            self.first.resize(range + 1, 0);
        }
        let taken = |block: &str| self.taken.contains_key(block);
        let tries = self.taken.len();
        let found = first_free(cluster, prefix, self.first[range], tries, taken);
        self.first[range] = found.as_ref().map_or(u128::MAX, |(index, _)| *index);
        found.map(|(_, block)| block)
    }
}

#[async_trait]
impl Controller for NodeIpam {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let Some(node) = self.nodes.get(key) else {
            return Ok(());
        };
        if node.is_deleting() || self.lacking(&blocks_of(&node)).is_empty() {
            return Ok(());
        }
        let Some(blocks) = self.reserve(node.name()) else {
            let message = format!("Node {} status is now: CIDRNotAvailable", node.name());
            self.context
                .recorder
                .record(&node, EventType::Normal, "CIDRNotAvailable", message);
            return Err(Error::NotReady(format!(
                "failed to allocate cidr for node {}: no free block",
                node.name()
            )));
        };
        let spec = json!({"podCIDR": blocks[0], "podCIDRs": blocks});
        let patch = Patch::Merge(json!({"metadata": {"uid": node.uid()}, "spec": spec}));
        match self
            .context
            .client
            .patch::<Node>(None, node.name(), "", &patch)
            .await
        {
            Ok(_) => Ok(()),
            Err(status) => {
                let mut blocks = self.blocks.lock();
                blocks.remove(node.name());
                if let Some(node) = self.nodes.get(key) {
                    blocks.see(&node);
                }
                if is_not_found(&status) {
                    Ok(())
                } else {
                    Err(status.into())
                }
            }
        }
    }
}

impl NodeIpam {
    /// The cluster's ranges, with their numbers, of whose families none of these blocks is. A node with blocks of a foreign
    /// family lacks nothing: others manage it.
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

    /// The node's blocks and a free one of each family that it lacks, remembered under its name; none if a family has run out.
    fn reserve(&self, node: &str) -> Option<Vec<String>> {
        let mut blocks = self.blocks.lock();
        let given = blocks.of_node.get(node).cloned().unwrap_or_default();
        let lacking = self.lacking(&given);
        if lacking.is_empty() {
            return Some(given);
        }
        let options = &self.context.options;
        let found = lacking.into_iter().map(|(range, cluster)| {
            let prefix = match cluster.address.is_ipv4() {
                true => options.node_cidr_mask_ipv4,
                false => options.node_cidr_mask_ipv6,
            };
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
        _ => spec
            .pod_cidr
            .iter()
            .map(String::as_str)
            .filter(|block| !block.is_empty())
            .collect(),
    }
}

/// The first block of `prefix` bits in the cluster's that is not taken, with its number, from the block `first` on. `count`
/// blocks are taken in all.
fn first_free(
    cluster: AddressBlock,
    prefix: u8,
    first: u128,
    count: usize,
    taken: impl Fn(&str) -> bool,
) -> Option<(u128, String)> {
    let bits: u32 = if cluster.address.is_ipv4() { 32 } else { 128 };
    let free_bits = u32::from(prefix.checked_sub(cluster.prefix)?);
    let base = match cluster.address {
        IpAddr::V4(address) => u128::from(u32::from(address)),
        IpAddr::V6(address) => u128::from(address),
    };
    let host_bits = bits - u32::from(prefix);
    let network = if cluster.prefix == 0 {
        0
    } else {
        base >> (bits - u32::from(cluster.prefix)) << (bits - u32::from(cluster.prefix))
    };
    let all = 1u128.checked_shl(free_bits).unwrap_or(u128::MAX);
    // Of more blocks than are taken one is free.
    let enough = first.saturating_add(count as u128).saturating_add(1);
    (first..all.min(enough))
        .map(|index| (index, block(network + (index << host_bits), bits, prefix)))
        .find(|(_, block)| !taken(block))
}

fn block(network: u128, bits: u32, prefix: u8) -> String {
    if bits == 32 {
        // The value was made from 32 bits.
        format!(
            "{}/{prefix}",
            Ipv4Addr::from(u32::try_from(network).unwrap_or(0))
        )
    } else {
        format!("{}/{prefix}", Ipv6Addr::from(network))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(cluster: &str, prefix: u8, taken: &[&str], expect: Option<&str>) {
        let cluster = cluster.parse().expect("a block");
        let is_taken = |block: &str| taken.contains(&block);
        let free = first_free(cluster, prefix, 0, taken.len(), is_taken);
        assert_eq!(free.map(|(_, block)| block).as_deref(), expect);
    }

    #[test]
    fn the_first_free_block_is_given() {
        check("10.42.0.0/16", 24, &[], Some("10.42.0.0/24"));
        check(
            "10.42.0.0/16",
            24,
            &["10.42.0.0/24", "10.42.2.0/24"],
            Some("10.42.1.0/24"),
        );
        check("10.42.7.9/16", 24, &["10.42.0.0/24"], Some("10.42.1.0/24"));
        check("10.0.0.0/30", 31, &["10.0.0.0/31", "10.0.0.2/31"], None);
        check("fd00:1::/48", 64, &["fd00:1::/64"], Some("fd00:1:0:1::/64"));
        check("10.0.0.0/24", 16, &[], None);
    }
}
