//! Reports orphaned local volumes, which hold data but have no PersistentVolume. Such a volume was created after the snapshot from which
//! the cluster was restored, or was retained and then forgotten. Orphaned volumes use disk space, so their Node gets a warning. Nothing is
//! deleted.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use api_client::storage::local::USED;
use api_client::{EventRecorder, EventType, Informer, ObjectKey};
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{handle_of, node_of};
use crate::context::{Context, Queue};
use crate::support::Meta;

/// The name of the index of local volumes by their node.
const BY_NODE: &str = "local volumes by node";
/// The delay before a warning about a node's orphaned local volumes is recorded. It is needed because a node's agent still reports a
/// deleted volume for a moment.
const GRACE: Duration = Duration::from_secs(5);
/// The interval at which the warning Event about a node's orphaned local volumes is repeated, because Events expire after an hour.
const EVENT_INTERVAL: Duration = Duration::from_secs(1800);
/// The maximum number of orphaned local volumes that one warning Event names, because an Event's message is limited to 1 KiB.
const MAX_NAMED: usize = 8;

pub(super) struct Orphaned {
    volumes: Informer<PersistentVolume>,
    recorder: EventRecorder,
    queue: Queue,
    /// The warning about each node's orphaned volumes and the time at which it is due, by node name.
    due: Mutex<HashMap<String, (String, Instant)>>,
}

impl Orphaned {
    /// Creates the reporter of orphaned volumes. `queue` holds the keys of nodes.
    pub(super) fn new(context: &Context, queue: &Queue) -> Self {
        let volumes = context.informer::<PersistentVolume>();
        volumes.add_index(BY_NODE, |volume| node_of(volume).map(str::to_owned).into_iter().collect());
        let keys = queue.clone();
        volumes.on_change(move |change| {
            if let Some(node) = node_of(change.object()) {
                keys.add(ObjectKey::new("", node));
            }
        });
        Self { volumes, recorder: context.recorder.clone(), queue: queue.clone(), due: Mutex::default() }
    }

    pub(super) fn warn(&self, key: &ObjectKey, node: Option<&Arc<Node>>) {
        let volumes = self.volumes.by_index(BY_NODE, &key.name);
        let known: HashSet<&str> = volumes.iter().map(|volume| handle_of(volume)).collect();
        let message = node.and_then(|node| warning(node.annotation(USED)?, &known));
        let (name, now) = (key.name.to_string(), Instant::now());
        let mut due = self.due.lock();
        let (Some(node), Some(message)) = (node, message) else {
            due.remove(&name);
            return;
        };
        let before = due.get(&name).filter(|(known, _)| *known == message);
        let mut at = before.map_or(now + GRACE, |(_, at)| *at);
        if at <= now {
            self.recorder.record(node, EventType::Warning, "OrphanedVolume", message.clone());
            at = now + EVENT_INTERVAL;
        }
        due.insert(name, (message, at));
        self.queue.add_after(key.clone(), at - now);
    }
}

fn warning(used: &str, known: &HashSet<&str>) -> Option<String> {
    let all = used.split(',').filter_map(|entry| entry.split_once('='));
    let orphaned: Vec<_> = all.filter(|(handle, _)| !known.contains(handle)).collect();
    let named = orphaned.iter().take(MAX_NAMED);
    let mut named: Vec<_> = named.map(|(handle, claim)| format!("{handle} (claim {claim})")).collect();
    if orphaned.len() > MAX_NAMED {
        named.push(format!("and {} more", orphaned.len() - MAX_NAMED));
    }
    (!named.is_empty()).then(|| {
        format!(
            "Local volumes have no PersistentVolume: {}. Create one to use the data again, or delete \
             DATA_DIR/agent/storage/VOLUME on the node to free the space (docs/volumes.md)",
            named.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_volumes_on_a_node_are_reported_as_orphaned_only_if_they_have_no_pv_object() {
        let known = HashSet::from(["pvc-1"]);
        assert_eq!(warning("", &known), None);
        assert_eq!(warning("pvc-1=default/a", &known), None);
        let one = warning("pvc-1=default/a,pvc-2=default/b", &known).unwrap();
        assert!(one.contains("PersistentVolume: pvc-2 (claim default/b). "), "{one}");
        let many = warning(&"pvc-2=default/b,".repeat(10), &known).unwrap();
        assert!(many.contains(", and 2 more. "), "{many}");
    }
}
