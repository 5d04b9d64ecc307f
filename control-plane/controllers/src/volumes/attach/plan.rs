//! Plans the attach and detach operations after which a node has exactly the volumes that its pods use. It does no I/O.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use api_client::EventType;
use k8s_openapi::api::core::v1::{AttachedVolume, Node, Pod};
use k8s_openapi::api::storage::v1::VolumeAttachment;
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use super::names::{Attachable, attachment_of};
use crate::support::{Meta, is_ready_node, taints};

/// The time after which a volume is force-detached from a node that is not ready, although it is still mounted there.
const MAX_WAIT_FOR_UNMOUNT: SignedDuration = SignedDuration::from_secs(360);
/// The time after which a VolumeAttachment that its CSI driver has not responded to is reported.
const ATTACH_TIMEOUT: SignedDuration = SignedDuration::from_secs(120);
/// The taint with which an administrator asserts that a node is powered off.
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// The annotation with which a node's agent leaves the attaching of its volumes to this controller.
const CONTROLLER_MANAGED: &str = "volumes.kubernetes.io/controller-managed-attach-detach";

/// A volume that pods on the node use.
pub(super) struct DesiredVolume {
    pub(super) volume: Attachable,
    pub(super) pods: Vec<Arc<Pod>>,
    /// The volume's attachments to other nodes, if it is exclusive to one node.
    pub(super) elsewhere: Vec<OtherAttachment>,
}

/// An attachment of a volume to another node, including one that is being attached or detached.
pub(super) struct OtherAttachment {
    pub(super) is_attached: bool,
    /// The pods that use the volume on the other node.
    pub(super) pods: Vec<Arc<Pod>>,
}

/// The observed state of one node and its volumes.
pub(super) struct NodeState {
    pub(super) now: Timestamp,
    /// The Node object as the attach-detach controller last saw it, even if it has since been deleted. It is `None` if the controller never
    /// saw the Node.
    pub(super) node: Option<Arc<Node>>,
    /// Whether the Node still exists.
    pub(super) exists: bool,
    /// Whether a volume is force-detached from this node once the node is not ready and [`MAX_WAIT_FOR_UNMOUNT`] has passed.
    pub(super) force_detach_on_timeout: bool,
    /// Whether the deletion of a Node counts as the unmounting of all its volumes, as it does from Kubernetes 1.38 on.
    pub(super) deletion_unmounts: bool,
    /// The volumes that the node's pods need, by the names of their attachments.
    pub(super) needed: BTreeMap<String, DesiredVolume>,
    /// The UIDs of the node's pods that use a PersistentVolumeClaim for which no CSI volume is found, for example because it was deleted.
    pub(super) unresolved: HashSet<String>,
    /// The attachments that the controller created for this node.
    pub(super) attachments: Vec<Arc<VolumeAttachment>>,
}

/// The state that the attach-detach controller keeps for a node between reconciliations.
#[derive(Default)]
pub(super) struct ReconcilerState {
    /// For each VolumeAttachment that no pod needs, the time since which it has not been needed.
    idle: HashMap<String, Timestamp>,
    /// The UIDs of the pods that last needed each attachment.
    users: HashMap<String, Vec<String>>,
    /// The keys of the Kubernetes Events that the controller has already recorded and whose cause persists, so that they are not recorded
    /// again.
    recorded: HashSet<String>,
}

impl ReconcilerState {
    /// Records which pods need each volume attachment. If a running pod's claim or volume is deleted by force, the pod stays recorded as a
    /// user of its attachment.
    fn track_users(&mut self, view: &NodeState) {
        self.users.retain(|_, users| {
            users.retain(|uid| view.unresolved.contains(uid));
            !users.is_empty()
        });
        for (name, needed) in &view.needed {
            let users = self.users.entry(name.clone()).or_default();
            users.extend(needed.pods.iter().map(|pod| pod.uid().to_owned()));
            users.sort();
            users.dedup();
        }
    }
}

/// A Kubernetes Event that the attach-detach controller is to record on a pod.
pub(super) struct PodEvent {
    key: String,
    pub(super) pod: Arc<Pod>,
    pub(super) kind: EventType,
    pub(super) reason: &'static str,
    pub(super) message: String,
}

pub(super) struct Detach {
    pub(super) attachment: Arc<VolumeAttachment>,
    /// Whether the volume is detached even if the node has it mounted.
    pub(super) by_force: bool,
}

#[derive(Default)]
pub(super) struct Plan {
    /// The names of the VolumeAttachments to create.
    pub(super) attach: Vec<String>,
    pub(super) detach: Vec<Detach>,
    /// The desired `volumesAttached` of the node's status, in order.
    pub(super) attached: Vec<AttachedVolume>,
    pub(super) events: Vec<PodEvent>,
    /// The time at which to reconcile the node again if nothing changes.
    pub(super) again: Option<Timestamp>,
}

/// Returns whether the node's agent has reported its conditions since the Node was created. If a Node is deleted while its agent runs, the
/// new Node object at first lists no mounted volumes. The agent reports the conditions last, so they show that the list of volumes can be
/// trusted.
pub(super) fn has_spoken(node: &Node) -> bool {
    let conditions = node.status.as_ref().and_then(|s| s.conditions.as_ref());
    conditions.is_some_and(|all| !all.is_empty())
}

/// Returns whether the node has the annotation that asks the attach-detach controller to attach its volumes. A virtual node, for example,
/// lacks it.
pub(super) fn is_managed(node: &Node) -> bool {
    node.annotation(CONTROLLER_MANAGED).is_some()
}

pub(super) fn is_out_of_service(node: &Node) -> bool {
    taints(node).iter().any(|taint| taint.key == OUT_OF_SERVICE)
}

/// Returns the volumes that the node reports as mounted or about to be mounted, as a map from attachment name to volume name.
pub(super) fn mounted(node: &Node) -> BTreeMap<String, String> {
    let names = node.status.as_ref().and_then(|s| s.volumes_in_use.as_ref());
    let named = |name: &String| Some((attachment_of(name, node.name())?, name.clone()));
    names.into_iter().flatten().filter_map(named).collect()
}

/// Returns the volumes that the node's status lists as attached, sorted by name.
pub(super) fn reported(node: &Node) -> Vec<AttachedVolume> {
    let status = node.status.as_ref();
    let mut all = status.and_then(|s| s.volumes_attached.clone());
    all.iter_mut().for_each(|all| all.sort_by(|a, b| a.name.cmp(&b.name)));
    all.unwrap_or_default()
}

pub(super) fn plan(view: &NodeState, memory: &mut ReconcilerState) -> Plan {
    let reported = view.node.as_deref().map(reported).unwrap_or_default();
    let may_attach = view.exists && view.node.as_deref().is_some_and(is_managed);
    let is_ready = view.node.as_deref().is_some_and(is_ready_node);
    let mut plan = Plan::default();
    for (name, needed) in &view.needed {
        let mut attachments = view.attachments.iter();
        match attachments.find(|a| a.name() == name) {
            Some(attachment) => plan.sync_attachment(view, needed, attachment, &reported),
            None if !may_attach => {}
            // Longhorn moves a volume off a lost node by deleting its attachment, which a new one would undo.
            None if !is_ready && needed.pods.iter().all(|pod| pod.is_deleting()) => {}
            None if needed.elsewhere.is_empty() => plan.attach.push(name.clone()),
            None => plan.blame_others(needed, name),
        }
    }
    memory.track_users(view);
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
    /// Handles an existing VolumeAttachment that pods need. If the volume is attached, it is added to the volumes that the node's status
    /// will list. Events tell the pods whether attaching succeeded or failed.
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
                let message = format!("AttachVolume.Attach succeeded for volume {:?} ", volume.volume);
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

    /// Plans to detach the volumes that no pod on the node needs. A volume that is still mounted stays attached until the node reports that
    /// it has unmounted it. It is detached by force if the node is out of service, or, if that is enabled, when the node is not ready and a
    /// timeout has passed.
    fn release(&mut self, view: &NodeState, memory: &mut ReconcilerState) {
        let spoken = view.node.as_deref().filter(|node| has_spoken(node));
        let mounted = spoken.map(mounted);
        let node = view.node.as_deref().filter(|_| view.exists);
        let is_ready = node.is_some_and(is_ready_node);
        let is_off = node.is_some_and(is_out_of_service);
        let former = std::mem::take(&mut memory.idle);
        for attachment in &view.attachments {
            let name = attachment.name();
            if view.needed.contains_key(name) || attachment.is_deleting() {
                continue;
            }
            let since = former.get(name).copied().unwrap_or(view.now);
            let is_idle = !memory.users.contains_key(name);
            if is_idle {
                memory.idle.insert(name.into(), since);
            }
            let end = since + MAX_WAIT_FOR_UNMOUNT;
            let times_out = is_idle && !is_ready && view.force_detach_on_timeout;
            let by_force = is_off || (times_out && view.now >= end);
            // Nobody knows what a node has mounted that was never heard of.
            let is_mounted = mounted.as_ref().is_none_or(|all| all.contains_key(name));
            let is_gone = is_idle && !view.exists && view.deletion_unmounts;
            if !is_mounted || is_gone || by_force {
                self.detach.push(Detach { attachment: attachment.clone(), by_force });
                continue;
            }
            if times_out {
                self.requeue_at(end);
            }
            let unique = mounted.as_ref().and_then(|all| all.get(name));
            let is_attached = attachment.status.as_ref().is_some_and(|s| s.attached);
            self.attached.extend(unique.filter(|_| is_attached).cloned().map(entry));
        }
    }

    /// Records a Multi-Attach Event for a volume that is attached to another node. The Event names the pods that use the volume there only
    /// if they are in the waiting pod's namespace. Pods of other namespaces are only counted.
    fn blame_others(&mut self, needed: &DesiredVolume, attachment: &str) {
        if !needed.elsewhere.iter().any(|other| other.is_attached) {
            return;
        }
        let message = |pod: &Pod| {
            let users = needed.elsewhere.iter().flat_map(|other| &other.pods);
            let (near, far): (Vec<_>, Vec<_>) = users.partition(|user| user.namespace() == pod.namespace());
            let names: Vec<&str> = near.iter().map(|user| user.name()).collect();
            let (names, far) = (names.join(", "), far.len());
            let why = match (near.len(), far) {
                (0, 0) => "Volume is already exclusively attached to one node and can't be attached to another".into(),
                (0, _) => format!("Volume is already used by {far} pod(s) in different namespaces"),
                (_, 0) => format!("Volume is already used by pod(s) {names}"),
                _ => format!("Volume is already used by pod(s) {names} and {far} pod(s) in different namespaces"),
            };
            format!("Multi-Attach error for volume {:?} {why}", needed.volume.volume)
        };
        self.record(needed, attachment, "elsewhere", EventType::Warning, message);
    }

    fn fail(&mut self, needed: &DesiredVolume, attachment: &str, occasion: &str, error: &str) {
        let volume = &needed.volume.volume;
        let message = format!("AttachVolume.Attach failed for volume {volume:?} : {error}");
        let recorded = |_: &Pod| message.clone();
        self.record(needed, attachment, occasion, EventType::Warning, recorded);
    }

    /// Adds an Event to the plan for each pod that needs the volume. `occasion` names what has happened to the attachment, and is part of
    /// the key that keeps a pod from getting the same Event twice.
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
    AttachedVolume { name: unique_name, device_path: String::new() }
}

#[cfg(test)]
mod tests;
