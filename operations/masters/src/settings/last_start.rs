//! The record, kept on this machine, of the flags with which the master last started. A flag counts as changed by an operator only if it
//! differs from this record. The store cannot decide that, because it knows masters only by name, and so cannot tell a changed flag from a
//! machine that was replaced or reverted to an older state.

use std::path::Path;

use cluster_settings::Values;
use file_util::atomic_file;
use serde::{Deserialize, Serialize};

/// The name of the file in `DATA_DIR/server` that records this master's previous start, including the flags that it ran with.
pub const FILE: &str = "last-start.json";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum LastStart {
    /// Nothing is recorded about this master's last start. Either this master is creating a new cluster, or it last ran a version of Xebec
    /// before 0.4.
    #[default]
    Unknown,
    /// This master has joined the cluster, but has not yet run as one of its members.
    Joined,
    /// The cluster was restored from a backup onto this machine, which has never run as a member of that cluster.
    Restored,
    Ran {
        flags: Values,
        disable_local_storage: bool,
    },
}

impl LastStart {
    pub fn read(server: &Path) -> Self {
        match std::fs::read(server.join(FILE)) {
            // With a damaged file, the flags change nothing.
            Ok(json) => serde_json::from_slice(&json).unwrap_or(Self::Joined),
            Err(_) => Self::Unknown,
        }
    }

    pub fn write(&self, server: &Path) -> Result<(), atomic_file::Error> {
        if Self::read(server) != *self {
            atomic_file::write_private(&server.join(FILE), serde_json::to_vec(self).expect("flags are JSON"))?;
        }
        Ok(())
    }
}
