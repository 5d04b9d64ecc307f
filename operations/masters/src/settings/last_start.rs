//! The record of this machine's last start. Only a difference from that record shows that an operator has changed a flag: the store knows
//! masters by name, and cannot tell a changed flag from a replaced or reverted machine.

use std::path::Path;

use cluster_settings::Values;
use file_util::atomic_file;
use serde::{Deserialize, Serialize};

/// The file in `DATA_DIR/server` that records the last start.
pub const FILE: &str = "last-start.json";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum LastStart {
    /// This master founds the cluster, or it last ran a version before 0.4.
    #[default]
    Unknown,
    /// This master has joined, and has not run since.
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
            atomic_file::write_private(
                &server.join(FILE),
                serde_json::to_vec(self).expect("flags are JSON"),
            )?;
        }
        Ok(())
    }
}
