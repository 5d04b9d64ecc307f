//! Restore and reset, which both turn a stopped master's store into a new single-member cluster (docs/adr/0063).
//!
//! Every kind of restore and reset ends by calling [`found`], which creates the new cluster. It gives the store a new cluster id and a
//! revision higher than all earlier ones. It also writes a record of the reset, which makes the masters that are not part of the new
//! cluster stop. One rename commits all three changes.

pub(super) mod record;

use std::fs::File;
use std::net::TcpStream;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use features::KubernetesVersion;
use jiff::Timestamp;
use raft_store::{KeyRange, Member, NewCluster, RestoreOptions, StoppedMember};
use rand::Rng;

use super::bundle::{Bundle, lost_authorities};
use super::known_keys::Known;
use super::member::{PROBE_TIMEOUT, socket_address};
use super::staging::{self, Staging};
use super::{copy, deleted_tokens, fencing, has_recorded_peers, rejoin, server_token, settings, stored_keys};
use crate::backups::continuous::Moment;
use crate::join_token::{JoinToken, Token};
use crate::pre_shared::record::server_token_of;
use record::{Former, Record, next_revision};

/// The store's directory in `DATA_DIR/server`.
pub const STORE: &str = "store";
/// A file in `DATA_DIR/server` that exists once the master has run.
const ADMIN_KUBECONFIG: &str = "admin.kubeconfig";

/// Resets this master's store to a single-member cluster, and returns the path of a copy of the old store. Fails if the master would refuse
/// to start with the store's data, unless `accepts_loss` is set.
pub fn reset(server: &Path, accepts_loss: bool) -> Result<PathBuf> {
    staging::finish(server)?;
    let store = server.join(STORE);
    if !accepts_loss {
        StoppedMember::verify(&store).context("nothing was reset")?;
    }
    let current = StoppedMember::open_accepting_loss(&store)?;
    fencing::refuse_reset(server, current.cluster_id())?;
    refuse_clone(&current.own())?;
    drop(current);
    // The reset must work even if the server token is lost too. The caller then learns of the loss from `lacks_shared_ca`.
    let _ = stored_keys::recover_authorities(server);
    let aside = staging::copy_aside(server, STORE)?;
    rejoin::cancel(server)?;
    if awaits_start(server) {
        return Ok(aside);
    }
    let current = StoppedMember::open_accepting_loss(&store)?;
    let (own, formers) = (current.own(), former_clusters(&current)?);
    init_new_cluster(current, own, &formers, 0, Vec::new())?;
    Ok(aside)
}

/// Returns whether the master has lost a CA that it shares with other masters, which may then reject the notice that stops them.
pub fn lacks_shared_ca(server: &Path) -> bool {
    has_recorded_peers(server) && !lost_authorities(server).is_empty()
}

/// Returns whether the store is that of a restore which [`adopt_restored`] has yet to complete. Its member is only a placeholder, so no
/// cluster may be derived from it: that cluster would neither become a copy nor stop the former masters.
fn awaits_start(server: &Path) -> bool {
    matches!(StoppedMember::open_if_restored(&server.join(STORE)), Ok(Some(_)))
}

/// Completes the restore that `xebec snapshot restore` began. A master calls it before it opens its store.
pub fn adopt_restored(server: &Path, own: Member) -> Result<()> {
    let Some(restored) = StoppedMember::open_if_restored(&server.join(STORE))? else {
        return Ok(());
    };
    if let Some(token) = server_token::read(server)?
        && let Ok(bundle) = stored_keys::open_bundle(restored.get(stored_keys::KEY)?, &token)
    {
        bundle.add_root_keys(server)?;
    }
    let formers = former_clusters(&restored)?;
    // The first is the restored member itself. An import has no second.
    let original = formers.get(1).filter(|original| !original.had(&own));
    if original.is_some() {
        tracing::warn!(
            "no master of the snapshot had this name or address: this cluster is a copy, and leaves the original alone"
        );
    }
    let settings = settings::restored(server, restored.get(&settings::KEY)?, original.map(Former::peer_urls))?;
    let puts = Vec::from_iter(settings.map(|value| (settings::KEY, value)));
    init_new_cluster(restored, own, &formers, 0, puts)
}

/// Fails if a process responds at this stopped master's peer address, because it may be the machine that this one was cloned from. A reset
/// of the clone would stop all masters of the original cluster.
fn refuse_clone(own: &Member) -> Result<()> {
    for address in own.peer_urls.iter().filter_map(|url| socket_address(url)) {
        ensure!(
            TcpStream::connect_timeout(&address, PROBE_TIMEOUT).is_err(),
            "this data belongs to the master {} at {address}, where another process responds: stop that first. To test a backup on \
             a clone of a master, restore it into an empty --data-dir",
            own.name
        );
    }
    Ok(())
}

/// Creates a single-member cluster in `store` from a snapshot, or from the directory of a stopped member.
fn unpack(source: &Path, store: &Path, accepts_loss: bool) -> Result<()> {
    if !source.is_dir() {
        return raft_store::restore(source, &only_member(store)).map_err(|error| anyhow!(health::describe(&error)));
    }
    let name = source.display();
    let candidates = ["", STORE, "witness/store"].map(|below| source.join(below));
    let found = candidates.iter().find(|folder| folder.join("store.json").is_file());
    let found = found.with_context(|| {
        format!("{name} holds no datastore: give a snapshot file, or DATA_DIR/witness of a witness")
    })?;
    let lock = File::open(found.join("LOCK")).ok();
    ensure!(lock.iter().all(|lock| lock.try_lock_shared().is_ok()), "{name} is in use: stop the witness first");
    staging::copy(found, store).with_context(|| format!("cannot copy {name}"))?;
    let is_new_cluster = if accepts_loss {
        raft_store::force_new_cluster_accepting_loss(store)
    } else {
        raft_store::force_new_cluster(store)
    };
    ensure!(
        is_new_cluster.with_context(|| format!("cannot use a copy of {name}"))?,
        "{name} is the datastore of a single master: put it at DATA_DIR/server/store, and run `xebec cluster reset`"
    );
    // The witness's past repairs are not this master's.
    let repairs = store.join("lost+found");
    if repairs.exists() {
        std::fs::remove_dir_all(repairs)?;
    }
    Ok(())
}

/// The result of a restore.
pub struct Restored {
    /// The directory to which the restore has moved the master's previous data, or `None` if there was none.
    pub aside: Option<PathBuf>,
    /// The members that the snapshot lists. They are set only if the next start must compare this master with them, to decide whether the
    /// restored cluster is a copy of the original.
    pub former_members: Vec<Member>,
    /// Whether a lost CA was taken from the snapshot. The other masters may have a newer one.
    pub uses_snapshot_ca: bool,
}

/// A prepared restore: a snapshot that is unpacked beside the store that it will replace. The master may keep running until the restore is
/// committed.
pub struct Restore {
    server: PathBuf,
    staging: Staging,
    bundle: Bundle,
    /// The server token of the snapshot's cluster.
    token: JoinToken,
    /// Whether the snapshot was taken of a cluster that is a copy of another cluster.
    is_of_copy: bool,
    members: Vec<Member>,
    revision: i64,
    kubernetes_version: KubernetesVersion,
}

impl Restore {
    /// Verifies the snapshot and unpacks it into a staging directory, from which the restore is completed later. `token` is needed if this
    /// machine's server token differs from that of the snapshot's cluster.
    pub fn prepare(server: &Path, snapshot: &Path, token: Option<&Token>, accepts_loss: bool) -> Result<Self> {
        Self::stage(server, token, |store| unpack(snapshot, store, accepts_loss))
    }

    /// Prepares a restore like [`Self::prepare`], but from a continuous backup.
    pub fn prepare_moment(server: &Path, moment: &Moment, token: Option<&Token>) -> Result<Self> {
        Self::stage(server, token, |store| Ok(moment.restore(&only_member(store))?))
    }

    fn stage(server: &Path, token: Option<&Token>, unpack: impl FnOnce(&Path) -> Result<()>) -> Result<Self> {
        let staging = Staging::begin(server)?;
        let store = staging.path().join(STORE);
        unpack(&store)?;
        let restored = StoppedMember::open(&store)?;
        let encrypted = restored.get(stored_keys::KEY)?;
        let members = restored.predecessor()?.map(|former| former.members).unwrap_or_default();
        let settings = restored.get(&settings::KEY)?;
        let kubernetes_version = settings::version_of_snapshot(settings.as_deref()).context(
            "this Xebec cannot read the snapshot's settings; if a later version has made it, restore it with that",
        )?;
        let settings = settings.and_then(|json| serde_json::from_slice(&json).ok());
        let is_of_copy = settings.is_some_and(|record: settings::Record| record.original.is_some());
        let own_token = server_token::read(server).unwrap_or_default();
        let by_own = own_token.and_then(|own| Some((stored_keys::open_bundle(encrypted.clone(), &own).ok()?, own)));
        let (bundle, token) = match (by_own, token) {
            (Some(opened), _) => opened,
            (_, Some(given)) => {
                let token = server_token_of(&restored, given)?;
                (stored_keys::open_bundle(encrypted, &token)?, token)
            }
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
            token,
            is_of_copy,
            members,
            revision: restored.revision(),
            kubernetes_version,
        })
    }

    /// The revision of the snapshot.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The Kubernetes version of the snapshot, which the restored cluster gets.
    pub fn kubernetes_version(&self) -> KubernetesVersion {
        self.kubernetes_version
    }

    /// Completes the restore by replacing the master's store with the restored one. The master must be stopped.
    pub fn commit(mut self) -> Result<Restored> {
        let mut outdated = vec![fencing::FILE, rejoin::FILE, super::join::FILE];
        // Another test of a backup keeps nothing of the last one.
        let is_new_copy = copy::is_copy(&self.server) && !self.is_of_copy;
        let is_pending = awaits_start(&self.server);
        // A new machine has only the keys that the pending restore gave it.
        let is_new_machine = is_pending
            && Known::read(&self.server).bundle_revision == 0
            && !self.server.join(ADMIN_KUBECONFIG).exists();
        let keeps_own = !is_new_copy && !is_new_machine;
        let current = (keeps_own && !is_pending).then(|| StoppedMember::open_accepting_loss(&self.server.join(STORE)));
        let current = current.and_then(Result::ok);
        if let Some(current) = &current {
            self.repair_files(current)?;
        }
        let uses_snapshot_ca = lacks_shared_ca(&self.server);
        let own = Bundle::read(&self.server)?;
        let own_token = server_token::read(&self.server).unwrap_or_default();
        let has_token = own_token.as_ref().is_some_and(|own| own.bootstrap.secret == self.token.bootstrap.secret);
        if keeps_own && has_token && own.is_complete() {
            self.bundle.add_root_keys(&self.server)?;
            // Without one that can be read, the start does this with what the snapshot knows.
            if let Some(current) = current {
                self.succeed(&current)?;
                self.members.clear();
            } else {
                self.refuse_conflict(&own)?;
                known_on(&self.server).write(&self.server)?;
            }
            if uses_snapshot_ca {
                self.bundle.write_only(&lost_authorities(&self.server), &self.server)?;
            }
        } else {
            drop(current);
            // A master that has lost its server token or a file of its CA still knows the cluster's newest keys.
            if keeps_own && self.bundle.is_related_to(&own, &self.server)? {
                self.refuse_conflict(&own)?;
                self.bundle.with_keys_of(own, &self.server)?.write(&self.staging.path())?;
                self.bundle.add_root_keys(&self.staging.path())?;
                let mut known = known_on(&self.server);
                // A master that has another server token has encrypted its pre-shared tokens with that.
                if own_token.is_some() && !has_token {
                    known.tokens_revision = 0;
                }
                known.write(&self.staging.path())?;
            } else {
                // A master of the same cluster keeps this file, by which it knows to keep its address.
                outdated.push(ADMIN_KUBECONFIG);
                self.bundle.write(&self.staging.path())?;
            }
            outdated.extend([settings::last_start::FILE, copy::FILE, server_token::CHANGED]);
        }
        Ok(Restored { aside: self.staging.commit(&outdated)?, former_members: self.members, uses_snapshot_ca })
    }

    /// Copies into the restored store what must survive from the `current` store, which it replaces: the list of members and the revision.
    /// The cluster's cryptographic keys and settings are copied too, unless `current` is older than the snapshot.
    fn succeed(&self, current: &StoppedMember) -> Result<()> {
        fencing::refuse_reset(&self.server, current.cluster_id())?;
        refuse_clone(&current.own())?;
        let restored = StoppedMember::open(&self.staging.path().join(STORE))?;
        let mut all = former_clusters(&restored)?;
        all.extend(former_clusters(current)?);
        let own = Bundle::read(&self.server)?;
        // Revisions prove an order only within one cluster.
        if restored.predecessor()?.is_none_or(|former| former.cluster_id != current.cluster_id()) {
            if is_superseded(current, &restored, &Bytes::from_static(stored_keys::KEY))? {
                self.refuse_other_cas(current)?;
            }
            self.refuse_conflict(&own)?;
        }
        let mut puts = Vec::new();
        if current.revision() >= restored.revision() {
            // Nodes and pods have followed every change of the CA and the service-account key since the snapshot.
            if !is_superseded(current, &restored, &Bytes::from_static(stored_keys::KEY))? {
                let newest = self.bundle.newest(&own.rotated().unwrap_or_default(), true, &self.server)?;
                let keys = own.with_rotated(&newest);
                puts.push((Bytes::from_static(stored_keys::KEY), stored_keys::encrypted(&self.server, &keys)?));
            }
            // A damaged store may have lost the last change of the tokens. The start then writes this master's copy of them.
            let key = crate::pre_shared::record::KEY;
            if current.revision() >= Known::read(&self.server).tokens_revision
                && !is_superseded(current, &restored, &key)?
            {
                puts.extend(current.get(&key)?.map(|value| (key, value)));
            }
            // A record that is damaged leaves the snapshot's in place.
            let (held, stored) = (current.get(&settings::KEY)?, restored.get(&settings::KEY)?);
            let record = held.and_then(|held| settings::carried_over(&held, stored).ok());
            puts.extend(record.map(|value| (settings::KEY, value)));
        }
        init_new_cluster(restored, current.own(), &all, current.revision(), puts)
    }

    /// Fails if this master has CAs from an earlier restore that the snapshot has replaced. Keeping them would accept revoked certificates,
    /// and without them the masters of that restore could not be told to stop.
    fn refuse_other_cas(&self, current: &StoppedMember) -> Result<()> {
        ensure!(
            !self.stored_keys(current).is_ok_and(|held| held.differs_in_internal_ca(&self.bundle)),
            "nothing was restored: the snapshot has other CAs for the store or the front proxy than this master has from its last \
             restore. Stop all masters, move {} away, and restore again with --token and the content of its file `token`",
            self.server.display()
        );
        Ok(())
    }

    /// Fails if a choice between this master's `own` keys and the snapshot's could make a revoked one valid.
    fn refuse_conflict(&self, own: &Bundle) -> Result<()> {
        let Some(file) = self.bundle.conflict_with(own, &self.server)? else {
            return Ok(());
        };
        anyhow::bail!(
            "nothing was restored: this master and the snapshot disagree about {file}, and one of them may have a revoked version. \
             If that file is lost or damaged, copy it from another master. To take all keys and tokens from the snapshot instead, \
             stop all masters, move {} away, restore again with the server token as --token, and repeat every rotation since the snapshot. \
             The moved directory has the file `token`, and by default your snapshots and manifests",
            self.server.display()
        )
    }

    fn stored_keys(&self, current: &StoppedMember) -> Result<Bundle> {
        stored_keys::open_bundle(current.get(stored_keys::KEY)?, &self.token)
    }

    /// Replaces this master's lost and outdated key files from its `current` store, if that is of the snapshot's cluster. The snapshot's
    /// keys could be revoked.
    fn repair_files(&self, current: &StoppedMember) -> Result<()> {
        let Ok(held) = self.stored_keys(current) else {
            return Ok(());
        };
        let revision = changed_at(current, &Bytes::from_static(stored_keys::KEY))?;
        if held.repair(&self.server, revision < known_on(&self.server).bundle_revision)?
            && Known::read(&self.server).join_tokens_revision == 0
            && let Ok(tokens) = current.range(deleted_tokens::range())
        {
            Known::update(&self.server, |known| {
                known.join_tokens_revision = current.revision();
                known.join_tokens = tokens.iter().map(|token| token.create_revision).collect();
            });
        }
        Ok(())
    }
}

/// Returns the modification revision of `key`, or 0 if it does not exist.
fn changed_at(member: &StoppedMember, key: &Bytes) -> Result<i64> {
    Ok(member.range(KeyRange::single(key.clone()))?.first().map_or(0, |found| found.mod_revision))
}

/// Returns whether `current` comes from an earlier restore or reset, and its value of `key` is no newer than that of `restored`. The
/// revision of such a store was raised, so it exceeds that of a later snapshot of the former cluster.
fn is_superseded(current: &StoppedMember, restored: &StoppedMember, key: &Bytes) -> Result<bool> {
    Ok(current.get(record::KEY)?.is_some() && changed_at(current, key)? <= changed_at(restored, key)?)
}

/// Returns what the master in `server` knows about the version of its keys, for a restore that cannot compare the snapshot with the
/// master's store. If the master has no record, its keys count as newer than the snapshot's.
fn known_on(server: &Path) -> Known {
    let mut known = Known::read(server);
    if known.bundle_revision == 0 {
        known.bundle_revision = Known::ASSUMED_NEWEST;
    }
    known
}

/// Returns the options for restoring a cluster with a single member into the directory `store`. The member gets a placeholder name, which
/// is replaced when it starts.
pub(super) fn only_member(store: &Path) -> RestoreOptions {
    let (name, urls) = ("default".to_owned(), vec!["http://localhost:2380".to_owned()]);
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

/// Returns the ids and members of up to two clusters: the cluster that the stopped member's data belongs to, and the earlier cluster from
/// which that one was restored, if any.
fn former_clusters(member: &StoppedMember) -> Result<Vec<Former>> {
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

fn init_new_cluster(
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
    member.bootstrap(NewCluster { cluster_id, name: own.name, peer_urls: own.peer_urls, revision, puts })?;
    tracing::info!(
        cluster = format!("{cluster_id:x}"),
        revision,
        left_out = ?record.unaware,
        "this master's store is a new cluster of one; its revision was raised, so that all watches start over"
    );

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reset_is_rejected_while_another_process_responds_at_the_masters_address() {
        let original = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let own =
            Member { peer_urls: vec![format!("https://{}", original.local_addr().unwrap())], ..Member::default() };
        assert!(refuse_clone(&own).unwrap_err().to_string().contains("another process responds"));
        drop(original);
        refuse_clone(&own).unwrap();
    }
}
