//! What has to happen so that a node has the volumes of its pods attached, and no others. Pure.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use api_client::EventType;
use k8s_openapi::api::core::v1::{AttachedVolume, Node, Pod};
use k8s_openapi::api::storage::v1::VolumeAttachment;
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use super::names::{Attachable, attachment_of};
use crate::support::{Meta, is_ready_node, taints};

/// After this time a volume is taken from a node that is not ready, though it is mounted there.
const MAX_WAIT_FOR_UNMOUNT: SignedDuration = SignedDuration::from_secs(360);
/// A driver that says nothing for so long is complained about.
const ATTACH_TIMEOUT: SignedDuration = SignedDuration::from_secs(120);
/// An administrator asserts that the node is off.
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// A volume that pods on the node use.
pub(super) struct DesiredVolume {
    pub(super) volume: Attachable,
    pub(super) pods: Vec<Arc<Pod>>,
    /// The other nodes that have it, if one node at a time may.
    pub(super) elsewhere: Vec<OtherAttachment>,
}

/// Another node that has a volume, gets it or loses it.
pub(super) struct OtherAttachment {
    pub(super) is_attached: bool,
    /// Who uses it there.
    pub(super) pods: Vec<Arc<Pod>>,
}

/// What is known of one node.
pub(super) struct NodeState {
    pub(super) now: Timestamp,
    /// As it was last seen, if anybody has.
    pub(super) node: Option<Arc<Node>>,
    /// Whether it is still there.
    pub(super) exists: bool,
    /// By the names of their attachments.
    pub(super) needed: BTreeMap<String, DesiredVolume>,
    /// Those that the controller made for this node.
    pub(super) attachments: Vec<Arc<VolumeAttachment>>,
}

/// What is remembered of a node between two looks.
#[derive(Default)]
pub(super) struct ReconcilerState {
    /// Since when no pod has needed an attachment.
    idle: HashMap<String, Timestamp>,
    /// Keys of the notices that still hold.
    recorded: HashSet<String>,
}

/// An event about a pod.
pub(super) struct PodEvent {
    key: String,
    pub(super) pod: Arc<Pod>,
    pub(super) kind: EventType,
    pub(super) reason: &'static str,
    pub(super) message: String,
}

pub(super) struct Detach {
    pub(super) attachment: Arc<VolumeAttachment>,
    /// Even if the node has it mounted.
    pub(super) by_force: bool,
}

#[derive(Default)]
pub(super) struct Plan {
    /// Names of attachments to make.
    pub(super) attach: Vec<String>,
    pub(super) detach: Vec<Detach>,
    /// What the node's status is to say, in order.
    pub(super) attached: Vec<AttachedVolume>,
    pub(super) events: Vec<PodEvent>,
    /// When to look again, if nothing changes.
    pub(super) again: Option<Timestamp>,
}

/// Whether the node's agent has said anything since the object was made. Where somebody deleted it under a running agent, a new one
/// is there before it says what is mounted; conditions come last.
pub(super) fn has_spoken(node: &Node) -> bool {
    let conditions = node.status.as_ref().and_then(|s| s.conditions.as_ref());
    conditions.is_some_and(|all| !all.is_empty())
}

/// The volumes that the node says it has mounted or is about to mount: their names by those of their attachments.
pub(super) fn mounted(node: &Node) -> BTreeMap<String, String> {
    let names = node.status.as_ref().and_then(|s| s.volumes_in_use.as_ref());
    let named = |name: &String| Some((attachment_of(name, node.name())?, name.clone()));
    names.into_iter().flatten().filter_map(named).collect()
}

/// The volumes that the node's status says are attached, in order.
pub(super) fn reported(node: &Node) -> Vec<AttachedVolume> {
    let status = node.status.as_ref();
    let mut all = status.and_then(|s| s.volumes_attached.clone());
    all.iter_mut()
        .for_each(|all| all.sort_by(|a, b| a.name.cmp(&b.name)));
    all.unwrap_or_default()
}

pub(super) fn plan(view: &NodeState, memory: &mut ReconcilerState) -> Plan {
    let reported = view.node.as_deref().map(reported).unwrap_or_default();
    let mut plan = Plan::default();
    for (name, needed) in &view.needed {
        let mut attachments = view.attachments.iter();
        match attachments.find(|a| a.name() == name) {
            Some(attachment) => plan.sync_attachment(view, needed, attachment, &reported),
            None if !view.exists => {}
            None if needed.elsewhere.is_empty() => plan.attach.push(name.clone()),
            None => plan.blame_others(needed, name),
        }
    }
    plan.release(view, memory);
    // Volumes of other kinds are not this controller's.
    let foreign = |volume: &AttachedVolume| attachment_of(&volume.name, "").is_none();
    plan.attached.extend(reported.into_iter().filter(foreign));
    plan.attached.sort_by(|a, b| a.name.cmp(&b.name));

    let keys = plan.events.iter().map(|notice| notice.key.clone());
    let recorded = std::mem::replace(&mut memory.recorded, keys.collect());
    plan.events.retain(|notice| !recorded.contains(&notice.key));
    plan
}

impl Plan {
    /// Says how it stands with an attachment that pods wait for.
    fn sync_attachment(
        &mut self,
        view: &NodeState,
        needed: &DesiredVolume,
        attachment: &VolumeAttachment,
        reported: &[AttachedVolume],
    ) {
        let (volume, name) = (&needed.volume, attachment.name());
        let status = attachment.status.as_ref();
        let deleted = attachment.metadata.deletion_timestamp.as_ref();
        if deleted.is_none() && status.is_some_and(|s| s.attached) {
            let unique = volume.unique_name();
            if !reported.iter().any(|entry| entry.name == unique) {
                let message = format!(
                    "AttachVolume.Attach succeeded for volume {:?} ",
                    volume.volume
                );
                let recorded = |_: &Pod| message.clone();
                self.record(needed, name, "attached", EventType::Normal, recorded);
            }
            self.attached.push(entry(unique));
            return;
        }
        let error = status.and_then(|s| s.attach_error.as_ref());
        if let Some(error) = error.filter(|_| deleted.is_none()) {
            let message = error.message.as_deref().unwrap_or_default();
            return self.fail(needed, name, &format!("{:?}", error.time), message);
        }
        let since = deleted.map_or(attachment.created(), |at| at.0);
        let periods = view.now.duration_since(since).as_secs() / ATTACH_TIMEOUT.as_secs();
        let periods = i32::try_from(periods.max(0)).unwrap_or(i32::MAX - 1);
        if periods > 0 {
            let message = match deleted {
                Some(_) => "volume attachment is being deleted".to_owned(),
                None => format!(
                    "timed out waiting for external-attacher of {} CSI driver to attach volume {}",
                    volume.driver, volume.handle
                ),
            };
            self.fail(needed, name, &periods.to_string(), &message);
        }
        self.requeue_at(since + ATTACH_TIMEOUT * (periods + 1));
    }

    /// Detaches what no pod needs, unless the node has it mounted and may still say when it has not.
    fn release(&mut self, view: &NodeState, memory: &mut ReconcilerState) {
        let spoken = view.node.as_deref().filter(|node| has_spoken(node));
        let mounted = spoken.map(mounted);
        let node = view.node.as_deref().filter(|_| view.exists);
        let is_ready = node.is_some_and(is_ready_node);
        let is_off = node.is_some_and(|n| taints(n).iter().any(|t| t.key == OUT_OF_SERVICE));
        let former = std::mem::take(&mut memory.idle);
        for attachment in &view.attachments {
            let name = attachment.name();
            if view.needed.contains_key(name) || attachment.is_deleting() {
                continue;
            }
            let since = former.get(name).copied().unwrap_or(view.now);
            memory.idle.insert(name.into(), since);
            let end = since + MAX_WAIT_FOR_UNMOUNT;
            let by_force = is_off || (!is_ready && view.now >= end);
            // Nobody knows what a node has mounted that was never heard of.
            let is_mounted = mounted.as_ref().is_none_or(|all| all.contains_key(name));
            if !is_mounted || by_force {
                self.detach.push(Detach {
                    attachment: attachment.clone(),
                    by_force,
                });
                continue;
            }
            if !is_ready {
                self.requeue_at(end);
            }
            let unique = mounted.as_ref().and_then(|all| all.get(name));
            let is_attached = attachment.status.as_ref().is_some_and(|s| s.attached);
            self.attached
                .extend(unique.filter(|_| is_attached).cloned().map(entry));
        }
    }

    /// The volume is at another node: says who uses it there, as far as the pod's owner may know.
    fn blame_others(&mut self, needed: &DesiredVolume, attachment: &str) {
        if !needed.elsewhere.iter().any(|other| other.is_attached) {
            return;
        }
        let message = |pod: &Pod| {
            let users = needed.elsewhere.iter().flat_map(|other| &other.pods);
            let (near, far): (Vec<_>, Vec<_>) =
                users.partition(|user| user.namespace() == pod.namespace());
            let names: Vec<&str> = near.iter().map(|user| user.name()).collect();
            let (names, far) = (names.join(", "), far.len());
            let why = match (near.len(), far) {
                (0, 0) => "Volume is already exclusively attached to one node and can't be attached to another".into(),
                (0, _) => format!("Volume is already used by {far} pod(s) in different namespaces"),
                (_, 0) => format!("Volume is already used by pod(s) {names}"),
                _ => format!(
                    "Volume is already used by pod(s) {names} and {far} pod(s) in different namespaces"
                ),
            };
            format!(
                "Multi-Attach error for volume {:?} {why}",
                needed.volume.volume
            )
        };
        self.record(needed, attachment, "elsewhere", EventType::Warning, message);
    }

    fn fail(&mut self, needed: &DesiredVolume, attachment: &str, occasion: &str, error: &str) {
        let volume = &needed.volume.volume;
        let message = format!("AttachVolume.Attach failed for volume {volume:?} : {error}");
        let recorded = |_: &Pod| message.clone();
        self.record(needed, attachment, occasion, EventType::Warning, recorded);
    }

    /// An event for each pod, once for the same occasion.
    fn record(
        &mut self,
        needed: &DesiredVolume,
        attachment: &str,
        occasion: &str,
        kind: EventType,
        message: impl Fn(&Pod) -> String,
    ) {
        let reason = match kind {
            EventType::Normal => "SuccessfulAttachVolume",
            EventType::Warning => "FailedAttachVolume",
        };
        self.events.extend(needed.pods.iter().map(|pod| PodEvent {
            key: format!("{}/{attachment}/{occasion}", pod.uid()),
            pod: pod.clone(),
            kind,
            reason,
            message: message(pod),
        }));
    }

    fn requeue_at(&mut self, at: Timestamp) {
        self.again = Some(self.again.map_or(at, |other| other.min(at)));
    }
}

fn entry(unique_name: String) -> AttachedVolume {
    AttachedVolume {
        name: unique_name,
        device_path: String::new(),
    }
}

#[cfg(test)]
mod tests;
