//! An index of the container images that each node has.
//!
//! Upstream: `pkg/scheduler/backend/cache`.

use foldhash::HashMap;
use k8s_openapi::api::core::v1::Node;

use crate::topology::NodeId;

/// The size of each image on each node that has it, by image name.
#[derive(Debug, Default)]
pub struct Images(HashMap<String, HashMap<NodeId, i64>>);

fn of(node: &Node) -> impl Iterator<Item = (&String, i64)> {
    let images = node.status.iter().flat_map(|s| s.images.iter().flatten());
    images.flat_map(|image| {
        let size = image.size_bytes.unwrap_or(0);
        image.names.iter().flatten().map(move |name| (name, size))
    })
}

impl Images {
    /// Updates the index of the container images on each node, after the node `id` was added, changed or removed.
    pub fn change(&mut self, id: NodeId, old: Option<&Node>, new: Option<&Node>) {
        if old.into_iter().flat_map(of).eq(new.into_iter().flat_map(of)) {
            return;
        }
        for (name, _) in old.into_iter().flat_map(of) {
            if let Some(nodes) = self.0.get_mut(name) {
                nodes.remove(&id);
                if nodes.is_empty() {
                    self.0.remove(name);
                }
            }
        }
        for (name, size) in new.into_iter().flat_map(of) {
            let nodes = self.0.entry(name.clone()).or_default();
            nodes.insert(id, size);
        }
    }

    /// The nodes that have the image, with its size there.
    pub fn nodes_with(&self, image: &str) -> Option<&HashMap<NodeId, i64>> {
        // A name without a tag means the tag `latest`.
        let has_tag = image.rfind(':') > image.rfind('/');
        if has_tag { self.0.get(image) } else { self.0.get(&format!("{image}:latest")) }
    }
}
