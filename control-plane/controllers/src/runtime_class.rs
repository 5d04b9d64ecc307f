//! Creates a RuntimeClass for each well-known container runtime that at least one node has. The class schedules its pods to the nodes with
//! that runtime (ADR 0077).
//!
//! Classes are only ever created, and an existing one is never changed. A node reports its runtimes in labels that it sets itself. Since
//! the list of well-known runtimes is fixed, a node cannot cause a class with any other name to be created.

use std::sync::Arc;

use api_client::{Informer, ObjectKey, is_already_exists};
use dyn_async::dyn_async;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::node::v1::{RuntimeClass, Scheduling};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::context::{Context, Controller, Queue, enqueue_on_change};
use crate::error::Outcome;
use crate::support::Meta;

/// The container runtimes for which a RuntimeClass is created. Each entry holds the class name that the runtime's documentation uses, the
/// handler name, and the label of the nodes that have the runtime.
const CLASSES: [(&str, &str, &str); 4] = [
    ("crun", "crun", "runtime.xebec.io/crun"),
    ("gvisor", "runsc", "runtime.xebec.io/runsc"),
    ("kata", "kata", "runtime.xebec.io/kata"),
    ("nvidia", "nvidia", "runtime.xebec.io/nvidia"),
];
const PRESENT: &str = "true";

/// Starts the RuntimeClass controller. Its queue holds the keys of RuntimeClasses.
pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let nodes = context.informer::<Node>();
    let classes = context.informer::<RuntimeClass>();
    enqueue_on_change(&classes, queue);
    let keys = queue.clone();
    nodes.on_change(move |change| {
        for (name, _, label) in CLASSES {
            if has_label(change.object(), label) {
                keys.add(ObjectKey::new("", name));
            }
        }
    });
    Arc::new(RuntimeClasses { context: context.clone(), nodes, classes })
}

fn has_label(node: &Node, label: &str) -> bool {
    node.labels().get(label).is_some_and(|v| v == PRESENT)
}

struct RuntimeClasses {
    context: Context,
    nodes: Informer<Node>,
    classes: Informer<RuntimeClass>,
}

#[dyn_async]
impl Controller for RuntimeClasses {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let known = CLASSES.into_iter().find(|(name, ..)| *name == key.name);
        let Some((name, handler, label)) = known else {
            return Ok(());
        };
        let is_needed = || self.nodes.list().iter().any(|node| has_label(node, label));
        if self.classes.get(key).is_some() || !is_needed() {
            return Ok(());
        }
        let class = RuntimeClass {
            metadata: ObjectMeta { name: Some(name.into()), ..ObjectMeta::default() },
            handler: handler.into(),
            scheduling: Some(Scheduling {
                node_selector: Some([(label.into(), PRESENT.into())].into()),
                tolerations: None,
            }),
            overhead: None,
        };
        match self.context.client.create(None, &class).await {
            Err(status) if !is_already_exists(&status) => Err(status.into()),
            _ => Ok(()),
        }
    }
}
