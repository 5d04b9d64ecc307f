//! Restore and reset: a stopped master's store becomes a new cluster of one (docs/adr/0063).
//!
//! Every way ends in [`found`], which gives it a new cluster id, a revision beyond all earlier ones, and the record that
//! stops the masters that were left out, all by one rename.

pub(super) mod record;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow};
use bytes::Bytes;
use jiff::Timestamp;
use raft_store::{Member, NewCluster, RestoreOptions, StoppedMember};
use rand::Rng;

use super::bundle::Bundle;
use super::staging::{self, Staging};
use super::{fencing, rejoin, server_token, stored_keys};
use crate::join_token::JoinToken;
use record::{Former, Record, next_revision};

/// The store's directory in `DATA_DIR/server`.
pub const STORE: &str = "store";

/// Makes the master's own data a cluster of one. Returns where the copy of the old store is.
pub fn reset(server: &Path) -> Result<PathBuf> {
    staging::finish(server)?;
    let store = server.join(STORE);
    let current = StoppedMember::open(&store)?;
    fencing::refuse_reset(server, current.cluster_id())?;
    drop(current);
    let aside = staging::copy_aside(server, STORE)?;
    let current = StoppedMember::open(&store)?;
    let (own, formers) = (current.own(), formers(&current)?);
    rejoin::cancel(server)?;
    found(current, own, &formers, 0, Vec::new())?;
    Ok(aside)
}

/// Finishes, before a master opens its store, what `xebec snapshot restore` began.
pub fn adopt_restored(server: &Path, own: Member) -> Result<()> {
    let Some(restored) = StoppedMember::open_if_restored(&server.join(STORE))? else {
        return Ok(());
    };
    if let Some(token) = server_token::read(server)?
        && let Ok(bundle) = stored_keys::open_bundle(restored.get(stored_keys::KEY)?, &token)
    {
        bundle.add_root_keys(server)?;
    }
    let formers = formers(&restored)?;
    found(restored, own, &formers, 0, Vec::new())
}

/// A snapshot that is unpacked beside the store that it will replace. The master may run until the commit.
pub struct Restore {
    server: PathBuf,
    staging: Staging,
    bundle: Bundle,
    /// Whether the machine has the keys of the snapshot's cluster.
    is_same_cluster: bool,
}

impl Restore {
    /// Checks and unpacks the snapshot. `token` is needed where the machine's own server token is not the snapshot's.
    pub fn prepare(server: &Path, snapshot: &Path, token: Option<&JoinToken>) -> Result<Self> {
        let staging = Staging::begin(server)?;
        staging::check_movable(server, STORE)?;
        let store = staging.path().join(STORE);
        raft_store::restore(snapshot, &only_member(&store))
            .map_err(|error| anyhow!(health::describe(&error)))?;
        let encrypted = StoppedMember::open(&store)?.get(stored_keys::KEY)?;
        let own_token = server_token::read(server).unwrap_or_default();
        let by_own = own_token.map(|own| stored_keys::open_bundle(encrypted.clone(), &own));
        let (bundle, is_same_cluster) = match (by_own, token) {
            (Some(Ok(bundle)), _) => (bundle, server.join("tls/ca.crt").exists()),
            (_, Some(token)) => (stored_keys::open_bundle(encrypted, token)?, false),
            (_, None) => {
                encrypted.context(stored_keys::NO_KEYS)?;
                anyhow::bail!(
                    "this machine does not have the server token of the snapshot's cluster: give it with --token (it was in \
                     DATA_DIR/server/token)"
                )
            }
        };
        Ok(Self {
            server: server.to_owned(),
            staging,
            bundle,
            is_same_cluster,
        })
    }

    /// Replaces the store of the master, which must be stopped. Returns where the old one is.
    pub fn commit(self) -> Result<Option<PathBuf>> {
        let mut outdated = vec![fencing::FILE, rejoin::FILE, super::join::FILE];
        if self.is_same_cluster {
            self.bundle.add_root_keys(&self.server)?;
            // Without one that can be read, the start does this with what the snapshot knows.
            if let Ok(current) = StoppedMember::open(&self.server.join(STORE)) {
                self.succeed(&current)?;
            }
        } else {
            self.bundle.write(&self.staging.path())?;
            outdated.push("admin.kubeconfig");
        }
        self.staging.commit(&outdated)
    }

    /// Uses what the replaced store knows: its members, its revision, and newer keys.
    fn succeed(&self, current: &StoppedMember) -> Result<()> {
        fencing::refuse_reset(&self.server, current.cluster_id())?;
        let restored = StoppedMember::open(&self.staging.path().join(STORE))?;
        let mut all = formers(&restored)?;
        all.extend(formers(current)?);
        let mut puts = Vec::new();
        if current.revision() >= restored.revision() {
            // Nodes and pods have followed every change of the CA and the service-account key since the snapshot.
            let encrypted = stored_keys::encrypted(&self.server, &Bundle::read(&self.server)?)?;
            puts.push((Bytes::from_static(stored_keys::KEY), encrypted));
        }
        found(restored, current.own(), &all, current.revision(), puts)
    }
}

/// The options of a restore whose member is renamed when it starts.
pub(super) fn only_member(store: &Path) -> RestoreOptions {
    let (name, urls) = (
        "default".to_owned(),
        vec!["http://localhost:2380".to_owned()],
    );
    RestoreOptions {
        data_dir: store.to_owned(),
        initial_cluster: [(name.clone(), urls.clone())].into(),
        name,
        initial_cluster_token: "etcd-cluster".to_owned(),
        initial_advertise_peer_urls: urls,
        skip_hash_check: false,
        bump_revision: 0,
        mark_compacted: false,
    }
}

/// The clusters that these data are, or were made from.
fn formers(member: &StoppedMember) -> Result<Vec<Former>> {
    let record = member.get(record::KEY)?;
    let record: Option<Record> = record.and_then(|json| serde_json::from_slice(&json).ok());
    let own = (member.cluster_id(), member.members());
    let before = member.predecessor()?;
    let before = before.map(|before| (before.cluster_id, before.members));
    let former = |(cluster, members)| Former {
        cluster,
        members,
        record: record.clone().filter(|record| record.cluster == cluster),
    };
    Ok([own].into_iter().chain(before).map(former).collect())
}

fn found(
    member: StoppedMember,
    own: Member,
    formers: &[Former],
    seen: i64,
    mut puts: Vec<(Bytes, Bytes)>,
) -> Result<()> {
    let cluster_id = rand::rng().random_range(1..u64::MAX);
    let record = Record::new(cluster_id, &own, formers);
    let revision = next_revision(member.revision().max(seen), Timestamp::now());
    puts.push((Bytes::from_static(record::KEY), record.to_json().into()));
    member.found(NewCluster {
        cluster_id,
        name: own.name,
        peer_urls: own.peer_urls,
        revision,
        puts,
    })?;
    tracing::info!(
        cluster = format!("{cluster_id:x}"),
        revision,
        left_out = ?record.unaware,
        "this master's store is a new cluster of one; its revision was raised, so that all watches start over"
    );
    // An import has no predecessor.
    if record.replaces.is_empty() && formers.len() > 1 {
        tracing::warn!(
            "no master of the snapshot had this name or address: this cluster is a copy, and stops none of them"
        );
    }
    Ok(())
}
