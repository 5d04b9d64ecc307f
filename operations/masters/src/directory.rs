//! A master's directory, `DATA_DIR/server`: the records that say what this master is (docs/adr/0063).
//!
//! A command or a start reads it once into a [`MasterDirectory`]. [`plan()`] maps that and the command to steps or a rejection, and [`Work`]
//! performs the steps. Reading never fails, so only the plan decides what a damaged record blocks.

mod plan;
mod rejection;
mod work;

use std::collections::BTreeSet;
use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::Result;
use raft_store::{OpenError, RestoreError, StoppedMember};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::fencing::Notice;
use crate::{keys, staging};
pub use plan::Purpose;
pub(crate) use plan::{Command, Next, Plan, RestoreFacts, StartFlags, Succession, Surroundings, plan};
pub(crate) use rejection::{Reason, command_line};
pub use rejection::{Rejection, purpose_commands};
pub(crate) use work::Work;

pub(crate) const STORE: &str = "store";
pub(crate) const RESTORING: &str = "restoring.json";
pub(crate) const JOINED: &str = "joined.json";
pub(crate) const REJOIN: &str = "rejoin.json";
pub(crate) const LEFT_OUT: &str = "left-out.json";
pub(crate) const COPY: &str = "copy";
pub(crate) const PEERS: &str = "peers.json";
pub(crate) const MEMBERSHIPS: &str = "memberships.json";
/// Every release writes this file when its API starts.
pub(crate) const ADMIN_KUBECONFIG: &str = "admin.kubeconfig";

/// The content of one of the directory's files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Recorded<T> {
    Present(T),
    #[default]
    Missing,
    /// The file cannot be read or parsed, for this reason.
    Damaged(String),
}

impl<T> Recorded<T> {
    fn parse(path: &Path, parse: impl FnOnce(&[u8]) -> serde_json::Result<T>) -> Self {
        match std::fs::read(path) {
            Ok(bytes) => parse(&bytes).map_or_else(|error| Self::Damaged(error.to_string()), Self::Present),
            Err(error) if error.kind() == ErrorKind::NotFound => Self::Missing,
            Err(error) => Self::Damaged(error.to_string()),
        }
    }

    pub fn present(&self) -> Option<&T> {
        match self {
            Self::Present(record) => Some(record),
            Self::Missing | Self::Damaged(_) => None,
        }
    }

    pub fn exists(&self) -> bool {
        !matches!(self, Self::Missing)
    }
}

impl<T: DeserializeOwned> Recorded<T> {
    pub fn read(path: &Path) -> Self {
        Self::parse(path, |json| serde_json::from_slice(json))
    }
}

/// The record of a restore whose master has not had a quorum since.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Restoring {
    /// The cluster id of the restored store. The record is void once the store has another.
    pub restored: u64,
    /// `None` if the first start has refused it, and in a record of version 0.7, which did not ask the operator.
    pub replacement: Option<Replacement>,
    /// Version 0.7 needs these two, and completes the restore by them after a rollback.
    pub replaced: Option<u64>,
    pub is_copy: bool,
}

/// What the first start after `--replace` checks again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Replacement {
    pub peer_urls: BTreeSet<String>,
    /// The cluster whose quorum is no obstacle: the restored one, or that of which this master was a ready member. The latter counts only
    /// while the command waits for the start, because later the others have taken writes, and may have removed this master.
    pub exempt: Option<u64>,
}

/// The record of a join.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Joined {
    /// Whether the master has written all the files, such as CAs and keys, that it received from the cluster.
    pub complete: bool,
    /// The name and peer URL of each member. The master's store asks them for its own identity.
    pub members: Vec<(String, String)>,
}

/// The request that `xebec cluster rejoin` leaves for the next start, because only then are the master's name and address known.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RejoinRequest {
    pub url: String,
    pub token: String,
}

/// The marker of a cluster that is a copy of another. It repeats what the cluster's settings say, for those who cannot read the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CopyMarker {
    /// A version before 0.8 has made the copy unasked, so it may be serving nodes and clients. The file is empty.
    Inferred,
    /// The operator has asked for a test copy. The file has the peer URLs of the original's masters.
    Test(Vec<String>),
}

impl CopyMarker {
    pub fn read(server: &Path) -> Recorded<Self> {
        Recorded::parse(&server.join(COPY), |bytes| match bytes {
            [] => Ok(Self::Inferred),
            json => serde_json::from_slice(json).map(Self::Test),
        })
    }

    /// A damaged marker is not empty, so it was that of a test copy.
    pub fn is_test(marker: &Recorded<Self>) -> bool {
        !matches!(marker, Recorded::Missing | Recorded::Present(Self::Inferred))
    }

    pub fn write(&self, folder: &Path) -> Result<(), file_util::atomic_file::Error> {
        let text = match self {
            Self::Inferred => String::new(),
            Self::Test(peer_urls) => serde_json::json!(peer_urls).to_string(),
        };
        file_util::atomic_file::write_private(&folder.join(COPY), text)
    }
}

/// A store that was made offline, and has not run yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unstarted {
    Import,
    /// The result of `xebec snapshot restore`, for one master or, with `--initial-cluster`, for several.
    Restore {
        has_peers: bool,
    },
}

/// What a master's directory holds.
#[derive(Clone, Debug, Default)]
pub struct MasterDirectory {
    pub(crate) path: PathBuf,
    /// The cluster id of the store.
    pub(crate) store: Recorded<u64>,
    /// Only [`Self::read_stopped`] looks for it.
    pub(crate) unstarted: Option<Unstarted>,
    pub(crate) restoring: Recorded<Restoring>,
    /// Whether the command that has written that record still runs: see [`attend_restore`].
    pub(crate) is_attended: bool,
    pub(crate) joined: Recorded<Joined>,
    pub(crate) rejoin: Recorded<RejoinRequest>,
    /// The notice of the restore or reset that has left this master out.
    pub(crate) left_out: Recorded<Notice>,
    pub(crate) copy: Recorded<CopyMarker>,
    /// The peer URLs of the other members when the master last ran.
    pub(crate) peers: Recorded<Vec<String>>,
    /// The ids of the clusters that the master has been a member of. A copy records none.
    pub(crate) memberships: Recorded<BTreeSet<u64>>,
    pub(crate) has_kubeconfig: bool,
    pub(crate) has_saved_keys: bool,
    /// Whether the agent beside it has joined a cluster.
    pub(crate) is_node: bool,
    /// Whether a restore or rejoin is committed, and its files are not all in place.
    pub(crate) is_staged: bool,
}

/// Tells the next start that the command of a `--replace` waits for it, until the returned file is closed.
pub fn attend_restore(server: &Path) -> std::io::Result<File> {
    let record = File::open(server.join(RESTORING))?;
    record.lock()?;
    Ok(record)
}

impl MasterDirectory {
    /// Reads the records beside the store. It changes nothing, so the master may be running.
    pub fn read(server: &Path) -> Self {
        let store = match raft_store::cluster_id_in(&server.join(STORE)) {
            Some(cluster) => Recorded::Present(cluster),
            None if crate::data_dir::has_store(server) => Recorded::Damaged("its identity cannot be read".to_owned()),
            None => Recorded::Missing,
        };
        let restoring = match Recorded::<Restoring>::read(&server.join(RESTORING)) {
            Recorded::Present(record) if store.present() != Some(&record.restored) => Recorded::Missing,
            record => record,
        };
        Self {
            path: server.to_owned(),
            store,
            unstarted: None,
            restoring,
            is_attended: File::open(server.join(RESTORING))
                .is_ok_and(|record| matches!(record.try_lock_shared(), Err(TryLockError::WouldBlock))),
            joined: Recorded::read(&server.join(JOINED)),
            rejoin: Recorded::read(&server.join(REJOIN)),
            left_out: Recorded::read(&server.join(LEFT_OUT)),
            copy: CopyMarker::read(server),
            peers: Recorded::read(&server.join(PEERS)),
            memberships: Recorded::read(&server.join(MEMBERSHIPS)),
            has_kubeconfig: server.join(ADMIN_KUBECONFIG).exists(),
            has_saved_keys: server.join(keys::SAVED).exists(),
            is_node: node::enrolled_name(&server.with_file_name("agent")).is_some(),
            is_staged: server.join(staging::PLAN).exists(),
        }
    }

    /// Completes an interrupted restore or rejoin, and reads the directory of a stopped master with its store. This blocks.
    pub(crate) fn read_stopped(server: &Path) -> Result<Self> {
        staging::finish(server)?;
        let member = match StoppedMember::open_if_restored(&server.join(STORE)) {
            Err(error @ RestoreError::Open(OpenError::Locked { .. })) => return Err(error.into()),
            // Whoever opens a damaged store reports that.
            opened => opened.ok().flatten(),
        };
        let unstarted = match &member {
            None => None,
            Some(member) => match (member.predecessor()?, member.members().len() > 1) {
                (Some(_), has_peers) => Some(Unstarted::Restore { has_peers }),
                (None, false) => Some(Unstarted::Import),
                (None, true) => None,
            },
        };
        Ok(Self { unstarted, ..Self::read(server) })
    }

    /// Returns the peer URLs of the other members when the master last ran, as far as they are known.
    pub fn peers(&self) -> &[String] {
        self.peers.present().map_or(&[], Vec::as_slice)
    }

    /// Returns the API's URL of the master whose restore or reset has left this one out.
    pub fn successor(&self) -> Option<&str> {
        self.left_out.present().map(|notice| notice.api.as_str())
    }

    /// Returns whether the next start has no store to open, and no restore or rejoin is about to bring one.
    pub(crate) fn lacks_store(&self) -> bool {
        !self.store.exists() && !self.is_staged && !self.rejoin.exists()
    }

    /// Returns whether the master has served a cluster.
    pub(crate) fn has_served(&self) -> bool {
        self.has_kubeconfig || self.memberships.exists() || !self.peers().is_empty()
    }

    pub(crate) fn replacement(&self) -> Option<&Replacement> {
        self.restoring.present()?.replacement.as_ref()
    }

    /// Returns whether the store was restored, and nobody has said what for.
    pub fn awaits_purpose(&self) -> bool {
        let is_restored = self.restoring.exists() || matches!(self.unstarted, Some(Unstarted::Restore { .. }));
        self.store.exists() && is_restored && self.replacement().is_none()
    }
}
