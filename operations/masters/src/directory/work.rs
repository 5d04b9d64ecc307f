//! Performs the steps of a plan.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use file_util::atomic_file::{self, write_private};
use raft_store::{Member, StoppedMember};

use super::plan::Step;
use super::{REJOIN, RESTORING, Restoring, STORE};
use crate::reset::{NewMember, bootstrap_cluster};
use crate::staging::{self, Staging};

/// What the steps need besides the directory.
pub struct Work<'a> {
    pub server: &'a Path,
    /// The staged store and keys of a restore.
    pub staging: Option<Staging>,
    pub member: NewMember,
}

impl<'a> Work<'a> {
    /// Prepares steps that change the directory in place. `own` is the only member of a cluster that they bootstrap.
    pub fn in_place(server: &'a Path, own: Member) -> Self {
        Self { server, staging: None, member: NewMember { own, ..NewMember::default() } }
    }

    /// Returns the directory that keeps the master's previous data, if the steps have made one. This blocks.
    pub fn perform(mut self, steps: &[Step]) -> Result<Option<PathBuf>> {
        let mut aside = None;
        for step in steps {
            let folder = self.staging.as_ref().map_or_else(|| self.server.to_owned(), Staging::path);
            match step {
                Step::KeepStore => aside = Some(staging::copy_aside(self.server, STORE)?),
                Step::BootstrapCluster(succession) => {
                    let store = StoppedMember::open_accepting_loss(&folder.join(STORE))?;
                    bootstrap_cluster(store, &self.member, succession)?;
                }
                Step::RecordRestore(replacement) => {
                    let restored =
                        raft_store::cluster_id_in(&folder.join(STORE)).context("the restored store has no id")?;
                    let record = Restoring {
                        restored,
                        replacement: replacement.clone(),
                        replaced: Some(restored),
                        is_copy: replacement.is_none(),
                    };
                    write_private(&folder.join(RESTORING), serde_json::to_vec(&record)?)?;
                }
                Step::MarkCopy(marker) => marker.write(&folder)?,
                Step::RequestRejoin(request) => write_private(&folder.join(REJOIN), serde_json::to_vec(request)?)?,
                Step::Commit(outdated) => aside = self.staging.take().context("nothing is staged")?.commit(outdated)?,
                Step::Remove(name) => atomic_file::remove(&folder.join(name))?,
            }
        }
        Ok(aside)
    }
}
