//! Records which version of the cluster's pre-shared tokens and join tokens this master has seen last.
//!
//! A restore, a reset or a repair can give the store an older version, with tokens that were revoked since. Such an entry has a lower
//! modification revision than the recorded one, because revisions also grow across restores. The master then writes its own version back.

use std::collections::BTreeSet;
use std::path::Path;

use file_util::atomic_file;
use raft_store::{KeyRange, StoppedMember};
use serde::{Deserialize, Serialize};

use crate::keys::Decision;
use crate::pre_shared::record::KEY;
use crate::{deleted_tokens, json_file};

/// The path of the record below `DATA_DIR/server`.
const FILE: &str = "tls/known.json";

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Known {
    /// The revision at which this master first saw `tokens`, or 0 if there are none.
    pub tokens_revision: i64,
    /// A copy of the store's record of pre-shared tokens, in which they are encrypted.
    pub tokens: serde_json::Value,
    /// The revision at which `join_tokens` were the only bootstrap tokens, or 0 if that is not known.
    pub join_tokens_revision: i64,
    /// The revision of each one's creation.
    pub join_tokens: BTreeSet<i64>,
}

impl Known {
    /// Reads the record, which is empty on a master that has run only versions before 0.6.
    pub fn read(server: &Path) -> anyhow::Result<Self> {
        let fix = "delete it to go on, and then revoke again the tokens that were revoked after the snapshot";
        Ok(json_file::read(&server.join(FILE), fix)?.unwrap_or_default())
    }

    /// Reads the record in order to bring it up to date from a store. A damaged one starts over, but a read that fails may succeed later.
    pub fn read_or_start_over(server: &Path) -> anyhow::Result<Self> {
        match Self::read(server) {
            Err(error) if error.is::<serde_json::Error>() => {
                tracing::warn!("the record of the cluster's tokens is damaged: taking the store's tokens as they are");
                Ok(Self::default())
            }
            read => read,
        }
    }

    /// Changes the record. A failure is only logged, because a master must start on a full disk.
    pub fn update(server: &Path, change: impl FnOnce(&mut Self)) {
        let updated = Self::read_or_start_over(server).and_then(|held| {
            let mut known = held.clone();
            change(&mut known);
            if known == held { Ok(()) } else { Ok(known.write(server)?) }
        });
        if let Err(error) = updated {
            let error = format!("{error:#}");
            tracing::warn!(
                error,
                "failed to record the version of the cluster's tokens; a restore may bring back older ones"
            );
        }
    }

    fn write(&self, server: &Path) -> Result<(), atomic_file::Error> {
        atomic_file::write_private(&server.join(FILE), serde_json::to_vec(self).expect("the record is JSON"))
    }

    /// Notes the pre-shared tokens that the store has at `revision`. Writing them back does not make them newer.
    pub fn see_tokens(&mut self, revision: i64, tokens: serde_json::Value) {
        if tokens != self.tokens {
            (self.tokens_revision, self.tokens) = (revision, tokens);
        }
    }

    /// Completes the record from the master's stopped store, before a restore replaces that.
    pub fn learn(server: &Path, store: &StoppedMember) {
        let pre_shared = store.range(KeyRange::single(KEY)).ok().and_then(|mut found| found.pop());
        Self::update(server, |known| {
            if let Some(entry) = pre_shared.filter(|entry| entry.mod_revision > known.tokens_revision)
                && let Ok(tokens) = serde_json::from_slice(&entry.value)
            {
                known.see_tokens(entry.mod_revision, tokens);
            }
            if known.join_tokens_revision == 0
                && let Ok(tokens) = store.range(deleted_tokens::range())
            {
                known.join_tokens_revision = store.revision();
                known.join_tokens = tokens.iter().map(|token| token.create_revision).collect();
            }
        });
    }

    /// Drops what does not hold with the keys that a restore or a join has decided on.
    pub fn keep_if_valid(server: &Path, keys: &Decision) -> anyhow::Result<()> {
        if !keys.is_same_cluster {
            Self::forget(server)?;
        } else if !keys.has_same_token {
            Self { tokens_revision: 0, tokens: serde_json::Value::Null, ..Self::read_or_start_over(server)? }
                .write(server)?;
        }
        Ok(())
    }

    pub fn forget(server: &Path) -> Result<(), atomic_file::Error> {
        atomic_file::remove(&server.join(FILE))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_damaged_record_starts_over_and_none_that_is_unreadable_passes_for_empty() {
        let server = tempfile::tempdir().unwrap();
        let file = server.path().join(FILE);
        std::fs::create_dir_all(&file).unwrap();
        assert!(Known::read_or_start_over(server.path()).is_err());
        std::fs::remove_dir(&file).unwrap();
        std::fs::write(&file, "{").unwrap();
        assert!(Known::read(server.path()).is_err() && Known::read_or_start_over(server.path()).is_ok());
    }
}
