//! Topology domains, which are the groups of nodes that have the same value for one label. This module gives each domain a number, and maps
//! each node to its domain.

use std::collections::HashMap;

/// A small integer that identifies a node for as long as the scheduler knows it.
pub type NodeId = u32;

/// The topology domains of one node label, and the domain of each node.
#[derive(Clone, Debug, Default)]
pub struct Topology {
    of_node: Vec<Option<u32>>,
    numbers: HashMap<String, u32>,
}

impl Topology {
    /// Returns the index of the topology domain, such as a zone, that the node is in. Returns `None` if the node has no label with this
    /// topology key.
    pub fn domain(&self, node: NodeId) -> Option<usize> {
        let domain = self.of_node.get(node as usize).copied().flatten()?;
        Some(domain as usize)
    }

    /// Returns the nodes that have this topology's label, each with the index of its topology domain.
    pub fn nodes(&self) -> impl Iterator<Item = (NodeId, usize)> {
        let domains = (0..).zip(&self.of_node);
        domains.filter_map(|(node, domain)| Some((node, (*domain)? as usize)))
    }

    /// Returns the number of topology domains, including any that are empty.
    pub fn len(&self) -> usize {
        self.numbers.len()
    }

    /// Returns whether most of the known topology domains have no nodes any more. Empty domains accumulate as nodes are replaced, because
    /// each new node may add a domain.
    pub fn is_outdated(&self) -> bool {
        self.numbers.len() > 2 * self.of_node.len() + 16
    }

    /// Sets the node's value of the topology label, or removes it with `None`.
    pub fn set(&mut self, node: NodeId, value: Option<&str>) {
        let number = value.map(|value| match self.numbers.get(value) {
            Some(number) => *number,
            None => {
                let next = self.numbers.len() as u32;
                self.numbers.insert(value.to_owned(), next);
                next
            }
        });
        let at = node as usize;
        if self.of_node.len() <= at {
            self.of_node.resize(at + 1, None);
        }
        self.of_node[at] = number;
    }
}
