//! The facts about a request's origin other than its user: the peer's address, the user who impersonates, and whether the request undoes an
//! earlier change for `xebec undo`.

use std::net::IpAddr;
use std::sync::Arc;

use api_machinery::ObjectMutExt;
use auth::UserInfo;
use serde_json::Value;

use crate::storage::store::Revision;

/// The origin of a request, apart from its user. The default value describes an in-process caller, such as a controller.
#[derive(Clone, Debug, Default)]
pub struct Origin {
    /// The IP address of the connection's peer.
    pub remote: Option<IpAddr>,
    /// The authenticated user, if the request impersonates another user.
    pub impersonator: Option<Arc<UserInfo>>,
    pub undo: Option<Arc<Undo>>,
    /// Whether the server itself writes an object without which it cannot start. No API client can set this.
    pub is_bootstrap: bool,
}

/// Marks a write as the undo of an earlier change, and holds write options that no API client can set. Only callers inside this process can
/// create it.
#[derive(Clone, Debug, Default)]
pub struct Undo {
    /// The store revision of the change that this write undoes.
    pub change: Revision,
    /// Whether the write is a dry run, as with `dryRun=All`.
    pub is_dry_run: bool,
    /// Whether the write that undoes a change stores the object's `managedFields` exactly as they are sent, instead of updating them.
    pub keeps_managers: bool,
    /// The uid to give to an object that an undo recreates, instead of a newly generated uid.
    pub uid: Option<String>,
    pub generation: Option<i64>,
    pub status: Option<Value>,
}

impl Origin {
    pub(crate) fn keeps_managers(&self) -> bool {
        self.undo.as_ref().is_some_and(|undo| undo.keeps_managers)
    }

    /// Returns the UID for an object that the request creates: the old UID if an undo restores the object, and otherwise a new one.
    pub(crate) fn uid(&self) -> String {
        let restored = self.undo.as_ref().and_then(|undo| undo.uid.clone());
        restored.unwrap_or_else(api_machinery::new_uid)
    }

    /// Sets the generation and the status that the object had before it was deleted, if this write recreates the object to undo that
    /// deletion. Does nothing for other writes.
    pub(crate) fn restore_state(&self, object: &mut Value) {
        let Some(undo) = &self.undo else { return };
        if let Some(generation) = undo.generation {
            object.set(&["metadata", "generation"], generation);
        }
        if let Some(status) = &undo.status {
            object.set(&["status"], status.clone());
        }
    }
}
