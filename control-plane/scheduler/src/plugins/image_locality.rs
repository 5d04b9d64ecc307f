//! ImageLocality: prefers nodes that already have the pod's images, the more so the larger the images are.
//!
//! Upstream: `pkg/scheduler/framework/plugins/imagelocality`.

use features::KubernetesVersion;

use crate::framework::{Cycle, MAX_SCORE, NodeScore};
use crate::node_info::NodeInfo;

const MEBIBYTE: i64 = 1 << 20;
/// The threshold for the total size of a pod's images that are already on a node. Below it, the ImageLocality plugin gives the node the
/// lowest score.
const MIN_THRESHOLD: i64 = 23 * MEBIBYTE;
/// The total size of a pod's images on a node, per container of the pod, above which the node's ImageLocality score no longer increases.
const MAX_CONTAINER_THRESHOLD: i64 = 1000 * MEBIBYTE;

pub fn score<'a>(Cycle { pod, cluster, .. }: Cycle<'a>, _: &[&'a NodeInfo]) -> Option<NodeScore<'a>> {
    let spec = pod.spec()?;
    let containers = spec.init_containers.iter().flatten().chain(&spec.containers);

    let volumes = spec.volumes.iter().flatten().filter_map(|v| v.image.as_ref());
    let counted_volumes = volumes.clone().filter(|_| cluster.features.since(KubernetesVersion::V1_37));
    let most = MAX_CONTAINER_THRESHOLD * (containers.clone().count() + counted_volumes.count()) as i64;
    let images = containers.filter_map(|c| c.image.as_ref());
    let images = images.chain(volumes.filter_map(|v| v.reference.as_ref()));
    let there: Vec<_> = images.filter_map(|image| cluster.images.nodes_with(image)).collect();
    if there.is_empty() || most <= MIN_THRESHOLD {
        return None;
    }
    Some(Box::new(move |node| {
        let sizes = there.iter().filter_map(|nodes| {
            // An image that few nodes have shall not draw all pods to them.
            let spread = nodes.len() as f64 / cluster.nodes().len() as f64;
            Some((*nodes.get(&node.id)? as f64 * spread) as i64)
        });
        let sum = sizes.fold(0, i64::saturating_add);
        MAX_SCORE * (sum.clamp(MIN_THRESHOLD, most) - MIN_THRESHOLD) / (most - MIN_THRESHOLD)
    }))
}
