//! Replaces a master's store with a backup.

use std::fs::File;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use cluster_settings::{ClusterSettings, Values};
use features::KubernetesVersion;
use jiff::Timestamp;
use raft_store::{Member, StoppedMember};

use super::survey::Survey;
use super::{NewMember, PLACEHOLDER, PreviousCluster, Recovered, only_member};
use crate::backups::continuous::Moment;
use crate::directory::{Command, MasterDirectory, Plan, Purpose, RestoreFacts, STORE, Work};
use crate::join_token::Token;
use crate::keys::{self, Bundle, Decision, Snapshot};
use crate::known_tokens::Known;
use crate::settings::{self, LastStart};
use crate::staging::{self, Staging};

/// Creates a single-member cluster in `store` from a snapshot, or from the directory of a stopped member.
fn unpack(source: &Path, store: &Path, accepts_loss: bool) -> Result<()> {
    if !source.is_dir() {
        return raft_store::restore(source, &only_member(store)).map_err(|error| anyhow!(health::describe(&error)));
    }
    let name = source.display();
    let candidates = ["", STORE, "witness/store"].map(|below| source.join(below));
    let found = candidates.iter().find(|folder| raft_store::identity_file(folder).is_file());
    let found = found.with_context(|| {
        format!("{name} holds no datastore: give a snapshot file, DATA_DIR/server/replaced/TIME, or DATA_DIR/witness of a witness")
    })?;
    copy_stopped(found, store)?;
    let forced = if accepts_loss {
        raft_store::force_new_cluster_accepting_loss(store)
    } else {
        raft_store::force_new_cluster(store)
    };
    forced.map(drop).with_context(|| format!("cannot use a copy of {name}"))
}

fn copy_stopped(from: &Path, to: &Path) -> Result<()> {
    let name = from.display();
    let lock = File::open(from.join("LOCK")).ok();
    ensure!(
        lock.iter().all(|lock| lock.try_lock_shared().is_ok()),
        "{name} is in use: stop its witness or master first"
    );
    staging::copy(from, to).with_context(|| format!("cannot copy {name}"))
}

/// What the operator has asked for, and on which machine.
#[derive(Clone, Copy)]
pub struct Intent {
    pub purpose: Purpose,
    /// Whether the master was ready when the command began.
    pub was_ready: bool,
    pub has_address: fn(IpAddr) -> bool,
}

/// A prepared restore: a backup that is unpacked beside the store that it will replace. The master may keep running until the restore is
/// committed. All methods block, and must run in a blocking thread of the runtime.
pub struct Restore {
    server: PathBuf,
    staging: Staging,
    keys: Snapshot,
    cluster: PreviousCluster,
    settings: Option<settings::Record>,
    revision: i64,
    is_in_place: bool,
}

impl Restore {
    /// Verifies the snapshot and unpacks it into a staging directory. `token` is needed if this machine's server token differs from that
    /// of the snapshot.
    pub fn prepare(server: &Path, snapshot: &Path, token: Option<&Token>, accepts_loss: bool) -> Result<Self> {
        // The manual names a replaced store by its path below `server`.
        let below = server.join(snapshot);
        let snapshot = if !snapshot.exists() && below.is_dir() { &below } else { snapshot };
        Self::stage(server, token, |store| unpack(snapshot, store, accepts_loss))
    }

    /// Prepares a restore like [`Self::prepare`], but from a continuous backup.
    pub fn prepare_moment(server: &Path, moment: &Moment, token: Option<&Token>) -> Result<Self> {
        Self::stage(server, token, |store| Ok(moment.restore(&only_member(store))?))
    }

    /// Prepares a restore like [`Self::prepare`], but from the store that `xebec snapshot restore` has put in place.
    pub fn prepare_in_place(server: &Path, token: Option<&Token>) -> Result<Self> {
        let unpack = |store: &Path| copy_stopped(&server.join(STORE), store).context("specify a FILE, or --to-time");
        let staged = Self::stage(server, token, unpack)?;
        Ok(Self { is_in_place: true, ..staged })
    }

    fn stage(server: &Path, token: Option<&Token>, unpack: impl FnOnce(&Path) -> Result<()>) -> Result<Self> {
        let staging = Staging::begin(server)?;
        let store = staging.path().join(STORE);
        unpack(&store)?;
        let restored = StoppedMember::open(&store)?;
        let settings = settings::Record::of(&restored).context(
            "this Xebec cannot read the snapshot's settings; if a later version has made it, restore it with that",
        )?;
        Ok(Self {
            server: server.to_owned(),
            staging,
            keys: Snapshot::open(&restored, Some(server), token)?,
            cluster: PreviousCluster::before(&restored)?,
            settings,
            revision: restored.revision(),
            is_in_place: false,
        })
    }

    /// The revision of the snapshot.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The Kubernetes version of the snapshot, which the restored cluster gets.
    pub fn kubernetes_version(&self) -> KubernetesVersion {
        self.settings.as_ref().map_or(KubernetesVersion::IMPLIED, |record| record.settings.kubernetes_version)
    }

    /// Fails if the restore would be refused, before the master is stopped for it. This also notices a quorum that needs its vote.
    pub fn check(&self, intent: Intent) -> Result<()> {
        // Its master only waits, and has no vote.
        if self.is_in_place {
            return Ok(());
        }
        let directory = MasterDirectory::read(&self.server);
        // A sole master that is not ready still reports a quorum of its own.
        let intent = Intent { was_ready: intent.was_ready || directory.peers().is_empty(), ..intent };
        let has_same_keys = self.keys.is_of(&self.server)?;
        let own_keys = keys::bundle_on(&self.server)?;
        let bundle = if has_same_keys { &own_keys } else { self.keys.bundle() };
        self.plan(&directory, intent, None, has_same_keys, bundle).map(drop)
    }

    fn plan(
        &self,
        directory: &MasterDirectory,
        intent: Intent,
        current: Option<&PreviousCluster>,
        keeps_keys: bool,
        keys: &Bundle,
    ) -> Result<(Plan, Survey)> {
        let facts = RestoreFacts {
            purpose: intent.purpose,
            snapshot: &self.cluster,
            original: &self.original(),
            current,
            has_same_keys: keeps_keys || self.keys.is_of(&self.server)?,
            keeps_keys,
            is_in_place: self.is_in_place,
            was_ready: intent.was_ready,
        };
        Survey::and_plan(directory, Command::Restore(facts), keys, intent.has_address)
    }

    /// Returns the peer URLs of the original's masters. A snapshot of a test copy has the same original as that copy.
    fn original(&self) -> Vec<String> {
        match self.settings.as_ref().and_then(|record| record.original.as_ref()) {
            Some(original) if original.is_test => original.peer_urls.clone(),
            _ => self.cluster.known_peer_urls().collect(),
        }
    }

    /// Replaces the store of the stopped master with the restored one.
    pub fn commit(self, intent: Intent) -> Result<Recovered> {
        let (plan, survey, member) = self.take_over(intent).context("nothing was restored")?;
        let aside = Work { server: &self.server, staging: Some(self.staging), member }.perform(&plan.steps)?;
        Decision::complete(&self.server)?;
        Ok(Recovered { aside, others: survey.describe(&plan, intent.has_address) })
    }

    /// Plans the restore, and takes over what outlasts it from the master. Its store must be closed again before another takes its path.
    fn take_over(&self, intent: Intent) -> Result<(Plan, Survey, NewMember)> {
        let server = &*self.server;
        let directory = MasterDirectory::read_stopped(server)?;
        let current = if directory.awaits_purpose() {
            None
        } else {
            StoppedMember::open_accepting_loss(&server.join(STORE)).ok()
        };
        let keys = keys::for_restore(server, current.as_ref(), &self.keys, self.is_of_copy())?;
        let previous = current.as_ref().and_then(|current| PreviousCluster::of(current).ok());
        let (plan, survey) = self.plan(&directory, intent, previous.as_ref(), keys.is_same_cluster, keys.bundle())?;

        let current = if keys.is_same_cluster { current.as_ref() } else { None };
        let is_own = intent.purpose == Purpose::Replace
            && keys.is_same_cluster
            && !directory.copy.exists()
            && LastStart::read(server) != LastStart::Restored;
        if keys.is_same_cluster {
            Known::read(server)?;
        }
        keys.commit(server, &self.staging.path())?;
        let settings = match current {
            Some(current) if is_own => {
                Known::learn(server, current);
                self.newer_settings(current)
            }
            _ => settings::restored(server, &self.staging.path(), self.settings.clone(), is_own)?,
        };
        Known::keep_if_valid(server, &keys)?;
        let member = NewMember {
            // The first start publishes the member's name and address.
            own: Member { name: PLACEHOLDER.to_owned(), ..Member::default() },
            seen: current.map_or(0, StoppedMember::revision),
            settings: self.settings_for(intent.purpose, settings)?,
        };
        Ok((plan, survey, member))
    }

    fn is_of_copy(&self) -> bool {
        self.settings.as_ref().is_some_and(|record| record.original.is_some())
    }

    /// Returns the settings of the `current` store, unless those are older than the snapshot's or damaged. Those of a test copy never win,
    /// because they lack the original's addresses.
    fn newer_settings(&self, current: &StoppedMember) -> Option<settings::Record> {
        match settings::Record::of(current) {
            Ok(Some(held)) if current.revision() >= self.revision || self.is_of_copy() => {
                Some(held.carried_over(self.settings.clone(), Timestamp::now()))
            }
            _ => self.settings.clone(),
        }
    }

    fn settings_for(
        &self,
        purpose: Purpose,
        mut settings: Option<settings::Record>,
    ) -> Result<Option<settings::Record>> {
        match (purpose, &mut settings) {
            (Purpose::Replace, None) => {}
            (Purpose::Replace, Some(record)) => record.promote("restore", Timestamp::now())?,
            (Purpose::TestCopy, record) => {
                let defaults = settings::Record::new(ClusterSettings::new(&Values::new(), false)?);
                record.get_or_insert(defaults).become_copy(self.original(), Timestamp::now());
            }
        }
        Ok(settings)
    }
}
