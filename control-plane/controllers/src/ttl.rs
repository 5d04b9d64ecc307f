//! The TTL controller: sets the annotation on every node that says how long its agent may cache ConfigMaps and Secrets. The time grows with
//! the number of nodes.
//!
//! Upstream: `pkg/controller/ttl`.

use std::sync::Arc;

use api_client::{Change, Informer, ObjectKey, Patch, is_not_found};
use dyn_async::dyn_async;
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use serde_json::json;

use crate::context::{Context, Controller, Queue};
use crate::error::Outcome;
use crate::support::Meta;

const TTL: &str = "node.alpha.kubernetes.io/ttl";
/// The table that maps the size of the cluster to the TTL. Each row holds a minimum and a maximum number of nodes, and the TTL in seconds
/// for that range. The ranges overlap, so that the TTL does not change back and forth when a node comes and goes.
const STEPS: [(usize, usize, u32); 5] =
    [(0, 100, 0), (90, 500, 15), (450, 1000, 30), (900, 2000, 60), (1800, usize::MAX, 300)];

pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let nodes = context.informer::<Node>();
    let keys = queue.clone();
    nodes.on_change(move |change| {
        let same = matches!(change, Change::Applied { old: Some(old), new }
            if old.annotation(TTL) == new.annotation(TTL));
        if !same {
            keys.add(ObjectKey::of(change.object().as_ref()));
        }
    });
    Arc::new(Ttl { context: context.clone(), queue: queue.clone(), nodes, step: Mutex::new(0) })
}

struct Ttl {
    context: Context,
    queue: Queue,
    nodes: Informer<Node>,
    step: Mutex<usize>,
}

#[dyn_async]
impl Controller for Ttl {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let wanted = STEPS[self.step()].2.to_string();
        let Some(node) = self.nodes.get(key) else {
            return Ok(());
        };
        if node.annotation(TTL) == Some(&wanted) {
            return Ok(());
        }
        let patch = json!({"metadata": {"uid": node.uid(), "annotations": {TTL: wanted}}});
        match self.context.client.send_patch::<Node>(None, &key.name, "", &Patch::Strategic(patch)).await {
            Err(status) if !is_not_found(&status) => Err(status.into()),
            _ => Ok(()),
        }
    }
}

impl Ttl {
    /// Returns the index of the entry in `STEPS` that gives the TTL for the current number of nodes. If the index has changed, it queues
    /// all nodes for an update.
    fn step(&self) -> usize {
        let mut held = self.step.lock();
        let step = next(*held, self.nodes.count());
        if step != *held {
            *held = step;
            for node in self.nodes.list() {
                self.queue.add(ObjectKey::of(node.as_ref()));
            }
        }
        step
    }
}

fn next(mut step: usize, nodes: usize) -> usize {
    while nodes > STEPS[step].1 {
        step += 1;
    }
    while nodes < STEPS[step].0 {
        step -= 1;
    }
    step
}

#[cfg(test)]
mod tests {
    use super::next;

    #[test]
    fn node_ttl_annotation_changes_only_when_the_node_count_leaves_the_range_for_its_current_value() {
        for (from, nodes, expect) in [
            (0, 100, 0),
            (0, 101, 1),
            (1, 95, 1),
            (1, 89, 0),
            (1, 90, 1),
            (1, 500, 1),
            (1, 501, 2),
            (2, 450, 2),
            (2, 449, 1),
            (2, 1001, 3),
            (3, 899, 2),
            (3, 2001, 4),
            (4, 1800, 4),
            (4, 1799, 3),
            (4, 0, 0),
            (0, 1500, 3),
        ] {
            assert_eq!(next(from, nodes), expect, "{from} {nodes}");
        }
    }
}
