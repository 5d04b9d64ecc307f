//! Restores the deleted local volume of a claim that has been recreated with its old UID, by an undo or by the restore of a snapshot. The
//! node that retained the volume's data restores it (ADR 0124). Such a claim names its volume, so no new, empty volume is ever provisioned
//! for it.

use std::sync::Arc;

use api_client::storage::{self, local};
use api_client::{Change, EventType, ObjectKey, is_already_exists};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;

use super::agent::{self, AgentError, CreatedVolume};
use super::{Local, NAME, choice, handle_of, node_of, provision};
use crate::error::Outcome;
use crate::support::{Meta, is_ready_node};

impl Local {
    /// Registers the event handlers that queue a claim, so that its deleted volume can be restored. A claim is queued when it appears and
    /// when its volume changes. It is also queued when its node reports a change in the deleted volumes whose data the node still keeps.
    pub(super) fn wake_for_restores(&self) {
        let keys = self.queue.clone();
        self.claims.on_change(move |change| {
            if let Change::Applied { old, new: claim } = change
                && storage::volume_name(claim).is_some()
                && (old.is_none() || !storage::is_bound(claim))
            {
                keys.add(ObjectKey::of(claim.as_ref()));
            }
        });
        let keys = self.queue.clone();
        self.volumes.on_change(move |change| {
            let volume = change.object();
            let is_in_same_phase = matches!(change, Change::Applied { old: Some(old), new }
                if storage::volume_phase(old) == storage::volume_phase(new));
            if !is_in_same_phase && let Some(claim) = node_of(volume).and(storage::claim_key(volume)) {
                keys.add(claim);
            }
        });
        let keys = self.queue.clone();
        self.nodes.on_change(move |change| {
            if let Change::Applied { old, new } = change
                && old.as_ref().is_none_or(|old| has_news(old, new))
            {
                local::kept_claims(new).for_each(|claim| keys.add(claim));
            }
        });
    }

    /// Restores the claim's volume if it was deleted.
    pub(super) async fn restore(&self, claim: &Arc<PersistentVolumeClaim>) -> Outcome {
        let Some(name) = storage::volume_name(claim).filter(|_| !claim.is_deleting()) else {
            return Ok(());
        };
        let volume = self.volumes.get(&ObjectKey::new("", name));
        let Some(node) = self.node_to_ask(claim, volume.as_deref()) else {
            return Ok(());
        };
        let record = |event_type, reason: &str, message: String| {
            let recorder = &self.context.recorder;
            recorder.record(claim, event_type, reason, message);
        };
        let (node, made) = match self.ask(node, claim).await {
            Ok(restored) => restored,
            Err(failure) => {
                let message = format!("failed to restore the deleted volume {name}: {failure}");
                record(EventType::Warning, "VolumeRestoreFailed", message);
                self.pause(&ObjectKey::of(claim.as_ref()));
                return Ok(());
            }
        };
        if volume.is_none() {
            let class = self.class_of_restored(claim, local::kept_until(&node, claim.uid()).is_some());
            let mut volume = choice::volume(claim, &class, &node, &made.handle, &made);
            volume.metadata.name = Some(name.to_owned());
            match self.context.client.create(None, &volume).await {
                Err(status) if is_already_exists(&status) => {}
                created => drop(created?),
            }
        }
        let message = format!("Restored the deleted volume {name} on node {}", node.name());
        record(EventType::Normal, "VolumeRestored", message);
        Ok(())
    }

    /// Returns the node to ask whether it still has the claim's deleted local volume. The node's name is taken only from the claim or its
    /// PersistentVolume, so that no other node can supply its own data for the claim.
    fn node_to_ask<'a>(
        &self,
        claim: &'a PersistentVolumeClaim,
        volume: Option<&'a PersistentVolume>,
    ) -> Option<&'a str> {
        let Some(volume) = volume else {
            let is_ours = claim.annotation(storage::STORAGE_PROVISIONER) == Some(NAME);
            return claim.annotation(storage::SELECTED_NODE).filter(|_| is_ours);
        };
        let name = node_of(volume)?;
        let node = self.nodes.get(&ObjectKey::new("", name))?;
        let is_bound = storage::volume_phase(volume) == "Bound" && storage::is_reserved(volume, claim);
        (is_bound && local::kept_until(&node, claim.uid()).is_some()).then_some(name)
    }

    async fn ask(&self, name: &str, claim: &PersistentVolumeClaim) -> Result<(Arc<Node>, CreatedVolume), AgentError> {
        let node = self.nodes.get(&ObjectKey::new("", name));
        let node = node.filter(|node| is_ready_node(node));
        let node = node.ok_or_else(|| AgentError::of_all(format!("node {name} is not ready")))?;
        let handle = provision::volume_name(claim);
        let takes_it = |other: &Arc<PersistentVolume>| {
            node_of(other) == Some(name)
                && handle_of(other) == handle
                && Some(other.name()) != storage::volume_name(claim)
        };
        if let Some(other) = self.volumes.list().into_iter().find(takes_it) {
            return Err(AgentError::of_all(format!("its data now belongs to the PersistentVolume {}", other.name())));
        }
        let made = agent::restore(&self.context.client, &node, claim.uid()).await?;
        Ok((node, made))
    }

    /// Returns the StorageClass with which the deleted local volume of `claim` is restored. It is made up if the claim's real class no
    /// longer exists, since the class may have been deleted with the claim. A volume that the node has kept had the reclaim policy
    /// `Delete`. Any other may have had `Retain`, and gets that.
    fn class_of_restored(&self, claim: &PersistentVolumeClaim, was_kept: bool) -> StorageClass {
        let name = storage::claim_class(claim).unwrap_or_default();
        let class = self.classes.get(&ObjectKey::new("", name));
        let class = class.filter(|class| class.provisioner == NAME);
        let mut class = class.map(Arc::unwrap_or_clone).unwrap_or_default();
        class.metadata.name = Some(name.to_owned());
        class.provisioner = NAME.into();
        class.reclaim_policy = Some(if was_kept { "Delete" } else { "Retain" }.into());
        class
    }
}

/// Returns whether a Node update matters for restoring local volumes. That is the case if the node is Ready, and it either was not Ready
/// before or its agent now reports a different list of retained or used volumes.
pub(super) fn has_news(old: &Node, new: &Node) -> bool {
    let differs = |name: &&str| old.annotation(name) != new.annotation(name);
    is_ready_node(new) && (!is_ready_node(old) || [local::KEPT, local::USED].iter().any(differs))
}
