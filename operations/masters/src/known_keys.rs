//! Records which version of the cluster's keys and tokens this master has seen last.
//!
//! A restore, a reset or a repair can give the store an older version, with credentials that were revoked since. Such an entry has a lower
//! modification revision than the recorded one, because revisions also grow across restores. The master then writes its own version back.

use std::collections::BTreeSet;
use std::path::Path;

use file_util::atomic_file;
use serde::{Deserialize, Serialize};

/// The path of the record below `DATA_DIR/server`. It is in `tls`, so that it is replaced together with the keys that it describes.
const FILE: &str = "tls/known.json";

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Known {
    /// The modification revision of the stored bundle that the key files were last compared with, or 0 if that is not known.
    pub bundle_revision: i64,
    /// The modification revision of `tokens`, or 0 if there are none.
    pub tokens_revision: i64,
    /// A copy of the store's record of pre-shared tokens, in which they are encrypted.
    pub tokens: serde_json::Value,
    /// The revision at which `join_tokens` were the only bootstrap tokens, or 0 if that is not known.
    pub join_tokens_revision: i64,
    /// The revision of each one's creation.
    pub join_tokens: BTreeSet<i64>,
}

impl Known {
    /// The `bundle_revision` of a master that had recorded none before a restore. Its keys count as newer than the snapshot's, unless the
    /// keys themselves show the opposite.
    pub const ASSUMED_NEWEST: i64 = i64::MAX;

    /// Reads the record. It is empty if the file is missing or damaged, as on a master that has run only versions before 0.6.
    pub fn read(server: &Path) -> Self {
        let json = std::fs::read(server.join(FILE)).unwrap_or_default();
        serde_json::from_slice(&json).unwrap_or_default()
    }

    pub fn write(&self, server: &Path) -> Result<(), atomic_file::Error> {
        atomic_file::write_private(&server.join(FILE), serde_json::to_vec(self).expect("the record is JSON"))
    }

    /// Changes the record. A failure is only logged, because a master must start on a full disk.
    pub fn update(server: &Path, change: impl FnOnce(&mut Self)) {
        let mut known = Self::read(server);
        change(&mut known);
        if let Err(error) = known.write(server) {
            let error = health::describe(&error);
            tracing::warn!(
                error,
                "failed to record the version of the cluster's keys and tokens; a restore may bring back older ones"
            );
        }
    }
}
