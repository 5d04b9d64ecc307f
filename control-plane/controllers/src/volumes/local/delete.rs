//! Deletes released local volumes. A volume is first deleted on its node, which keeps the data for a while, and then in the API.

use std::sync::Arc;

use api_client::storage::{self, local};
use api_client::{DeleteOptions, EventType, ObjectKey, is_not_found};
use k8s_openapi::api::core::v1::{Node, PersistentVolume};

use super::choice::{self, DEFAULT_KEEP_SECONDS};
use super::{Local, NAME, agent, handle_of, node_of};
use crate::error::{Error, Outcome};
use crate::support::{Meta, is_ready_node, set_finalizer};
use crate::volumes::provision::{self, FINALIZER};

impl Local {
    pub(super) async fn delete(&self, known: &PersistentVolume) -> Outcome {
        let client = &self.context.client;
        // Nobody stops an agent that a former leader calls. So the API is asked whether the volume is still to be deleted: its policy
        // may be `Retain` by now.
        let volume = match client.get::<PersistentVolume>(None, known.name()).await {
            Ok(now) if now.uid() == known.uid() && provision::is_to_delete(&now, NAME) => Arc::new(now),
            Err(status) if !is_not_found(&status) => return Err(status.into()),
            _ => return Ok(()),
        };
        let node = ObjectKey::new("", node_of(&volume).unwrap_or_default());
        let is_reported = match self.nodes.get(&node) {
            Some(node) if is_ready_node(&node) => self.delete_on(&node, &volume).await?,
            Some(node) => {
                // Nobody waits for a dead node's answer while others have work: its return leads here again.
                let message = format!("node {} is not ready", node.name());
                self.warn(&volume, "VolumeFailedDelete", message);
                return Ok(());
            }
            // With its node its data are gone as well.
            None => true,
        };
        let options = DeleteOptions {
            uid: volume.metadata.uid.clone(),
            // Its claim may be back and bound to it by now.
            resource_version: volume.metadata.resource_version.clone(),
            ..DeleteOptions::default()
        };
        if !volume.is_deleting()
            && let Err(status) = client.delete::<PersistentVolume>(None, volume.name(), &options).await
            && !is_not_found(&status)
        {
            return Err(status.into());
        }
        if !is_reported {
            // An undo finds the data by the PersistentVolume or by the Node, so one of them must know of it at all times.
            self.pause(&ObjectKey::of(volume.as_ref()));
            return Ok(());
        }
        // As it is after that, so that nothing else is written back.
        match client.get::<PersistentVolume>(None, volume.name()).await {
            Ok(now) if now.uid() == volume.uid() => set_finalizer(client, &now, FINALIZER, false).await,
            Err(status) if !is_not_found(&status) => Err(status.into()),
            _ => Ok(()),
        }
    }

    /// Asks the node's agent to delete the local volume. Returns whether the annotations of `node`, in which the agent reports its volumes,
    /// already show the deletion.
    async fn delete_on(&self, node: &Node, volume: &Arc<PersistentVolume>) -> Outcome<bool> {
        let seconds = self.keep_seconds(volume);
        let until = agent::delete_keeping(&self.context.client, node, volume, seconds).await;
        let until = until.map_err(|failure| {
            self.warn(volume, "VolumeFailedDelete", failure.to_string());
            Error::NotReady(failure.to_string())
        })?;
        let uid = storage::claim_ref(volume).and_then(|claim| claim.uid.as_deref());
        Ok(match until.as_deref() {
            None => !local::has_used(node, handle_of(volume)),
            until => local::kept_until(node, uid.unwrap_or_default()) == until,
        })
    }

    fn keep_seconds(&self, volume: &Arc<PersistentVolume>) -> u64 {
        let class = ObjectKey::new("", storage::volume_class(volume));
        let seconds = choice::keep_seconds(volume, self.classes.get(&class).as_deref());
        seconds.unwrap_or_else(|failure| {
            let message = format!("{failure}; the default applies");
            self.warn(volume, "InvalidAnnotation", message);
            DEFAULT_KEEP_SECONDS
        })
    }

    fn warn(&self, volume: &Arc<PersistentVolume>, reason: &str, message: String) {
        let recorder = &self.context.recorder;
        recorder.record(volume, EventType::Warning, reason, message);
    }
}
