//! Replaces a master's store with a snapshot, and completes that at the master's next start if only then is its member known.

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use features::KubernetesVersion;
use file_util::atomic_file;
use raft_store::{Member, StoppedMember};
use serde::{Deserialize, Serialize};

use super::succession::{Facts, Former, Outcome, Past, decide};
use super::survey::Survey;
use super::{Others, Recovered, STORE, former, found, only_member, refuse_clone};
use crate::backups::continuous::Moment;
use crate::join_token::Token;
use crate::keys::{self, Decision, Snapshot};
use crate::known_tokens::Known;
use crate::staging::{self, Staging};
use crate::{copy, fencing, join, json_file, peers, rejoin, settings};

/// The file in `DATA_DIR/server` in which a restore leaves its findings for the start that completes it.
const FINDINGS: &str = "restoring.json";

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Findings {
    /// The cluster id of the restored store. The findings are void once the store has another.
    restored: u64,
    /// The cluster id of the store that was replaced, which could not be read.
    replaced: Option<u64>,
    is_copy: bool,
}

impl Findings {
    fn read(server: &Path) -> Result<Option<Self>> {
        let findings = json_file::read::<Self>(&server.join(FINDINGS), "delete it, and restore the snapshot again")?;
        Ok(findings.filter(|findings| raft_store::cluster_id_in(&server.join(STORE)) == Some(findings.restored)))
    }
}

/// Opens the master's store if it is that of a restore which a start has yet to complete. Its member is only a placeholder, so no cluster
/// may be derived from it.
pub fn open_pending(server: &Path) -> Result<Option<StoppedMember>> {
    let store = server.join(STORE);
    if Findings::read(server)?.is_some() {
        return Ok(Some(StoppedMember::open(&store)?));
    }
    Ok(StoppedMember::open_if_restored(&store)?)
}

/// Completes the restore whose store is `restored`, with `own` as its member.
pub fn complete(server: &Path, restored: StoppedMember, own: Member) -> Result<()> {
    // `xebec snapshot restore` leaves none.
    let findings = Findings::read(server)?.unwrap_or_default();
    let past = Past {
        store: findings.replaced.map(|cluster| Former { cluster, ..Former::default() }),
        snapshot: origin(&restored)?,
        memberships: peers::memberships(server),
        peers: peers::recorded(server),
        is_copy: findings.is_copy || copy::is_copy(server) || (findings.replaced.is_none() && is_of_copy(&restored)?),
    };
    let survey = survey_for_new_machine(server, &past, &keys::bundle_on(server)?)?;
    let outcome =
        decide(&Facts { past: &past, own: &own, with_quorum: &survey.with_quorum, is_unconfirmed_reset: false });
    let original =
        past.snapshot.as_ref().filter(|_| outcome == Outcome::Copy).map(|original| original.peer_urls().collect());
    let settings = settings::restored(server, restored.get(&settings::KEY)?, original)?;
    if outcome == Outcome::Copy {
        tracing::warn!(
            "this cluster is a test copy, and leaves the original alone: the original has a quorum, or had no master with this name or \
             address, or this machine ran a copy before. If the original is lost, run `xebec cluster promote`"
        );
        copy::mark(server, true)?;
    }
    found(restored, own, &past, outcome, 0, Vec::from_iter(settings.map(|value| (settings::KEY, value))))?;
    Ok(atomic_file::remove(&server.join(FINDINGS))?)
}

fn survey_for_new_machine(server: &Path, past: &Past, keys: &keys::Bundle) -> Result<Survey> {
    if past.is_copy { Ok(Survey::default()) } else { Survey::take(server, keys, past.addresses()) }
}

/// Returns whether this machine's store, or one of its former peers, says that the cluster has removed it.
fn was_removed(server: &Path, current: Option<&StoppedMember>, keys: &keys::Bundle) -> Result<bool> {
    let store = server.join(STORE);
    let Some(own) = raft_store::cluster_id_in(&store).zip(raft_store::member_id_in(&store)) else {
        return Ok(false);
    };
    let members = current.map(StoppedMember::members).unwrap_or_default();
    if !members.is_empty() && members.iter().all(|member| member.id != own.1) {
        return Ok(true);
    }
    let urls = members.into_iter().flat_map(|member| member.peer_urls).chain(peers::recorded(server));
    Ok(Survey::take(server, keys, urls.collect())?.removed.contains(&own))
}

/// Returns the cluster that a restored store was taken from. An import has none.
fn origin(restored: &StoppedMember) -> Result<Option<Former>> {
    match restored.predecessor()? {
        Some(before) => former(restored, before.cluster_id, before.members).map(Some),
        // The directory of a sole master is used as it is.
        None if restored.get(&keys::KEY)?.is_some() => {
            former(restored, restored.cluster_id(), restored.members()).map(Some)
        }
        None => Ok(None),
    }
}

fn is_of_copy(restored: &StoppedMember) -> Result<bool> {
    let record = restored.get(&settings::KEY)?.and_then(|json| serde_json::from_slice::<settings::Record>(&json).ok());
    Ok(record.is_some_and(|record| record.original.is_some()))
}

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
    let lock = File::open(found.join("LOCK")).ok();
    ensure!(
        lock.iter().all(|lock| lock.try_lock_shared().is_ok()),
        "{name} is in use: stop its witness or master first"
    );
    staging::copy(found, store).with_context(|| format!("cannot copy {name}"))?;
    let forced = if accepts_loss {
        raft_store::force_new_cluster_accepting_loss(store)
    } else {
        raft_store::force_new_cluster(store)
    };
    forced.with_context(|| format!("cannot use a copy of {name}"))?;
    // That member's past repairs are not this master's.
    let repairs = store.join("lost+found");
    if repairs.exists() {
        std::fs::remove_dir_all(repairs)?;
    }
    Ok(())
}

/// A prepared restore: a snapshot that is unpacked beside the store that it will replace. The master may keep running until the restore is
/// committed.
pub struct Restore {
    server: PathBuf,
    staging: Staging,
    keys: Snapshot,
    revision: i64,
    kubernetes_version: KubernetesVersion,
}

impl Restore {
    /// Verifies the snapshot and unpacks it into a staging directory, from which the restore is completed later. `token` is needed if this
    /// machine's server token differs from that of the snapshot.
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

    fn stage(server: &Path, token: Option<&Token>, unpack: impl FnOnce(&Path) -> Result<()>) -> Result<Self> {
        let staging = Staging::begin(server)?;
        let store = staging.path().join(STORE);
        unpack(&store)?;
        let restored = StoppedMember::open(&store)?;
        let kubernetes_version = settings::version_of_snapshot(restored.get(&settings::KEY)?.as_deref()).context(
            "this Xebec cannot read the snapshot's settings; if a later version has made it, restore it with that",
        )?;
        let keys = Snapshot::open(&restored, Some(server), token)?;
        Ok(Self { server: server.to_owned(), staging, keys, revision: restored.revision(), kubernetes_version })
    }

    /// The revision of the snapshot.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The Kubernetes version of the snapshot, which the restored cluster gets.
    pub fn kubernetes_version(&self) -> KubernetesVersion {
        self.kubernetes_version
    }

    /// Completes the restore by replacing the master's store with the restored one. The master must be stopped. This blocks, and must run
    /// in a blocking thread of the runtime.
    pub fn commit(self) -> Result<Recovered> {
        let (server, staged) = (&*self.server, self.staging.path());
        let restored = StoppedMember::open(&staged.join(STORE))?;
        let earlier = Findings::read(server)?;
        let is_pending = matches!(open_pending(server), Ok(Some(_))) || earlier.is_some();
        let current = (!is_pending).then(|| StoppedMember::open_accepting_loss(&server.join(STORE)).ok()).flatten();
        let (is_copy, is_of_copy) = (copy::is_copy(server), is_of_copy(&restored)?);
        let keys = keys::for_restore(server, current.as_ref(), &self.keys, is_of_copy)?;

        let is_own = keys.is_same_cluster && !is_copy && !was_removed(server, current.as_ref(), keys.bundle())?;
        let current = current.filter(|_| is_own);
        let replaced = if is_pending {
            earlier.and_then(|found| found.replaced)
        } else {
            raft_store::cluster_id_in(&server.join(STORE))
        };
        let replaced = replaced.filter(|_| is_own);
        replaced.map_or(Ok(()), |cluster| fencing::refuse_reset(server, cluster))?;
        let past = Past {
            store: match &current {
                Some(current) => Some(former(current, current.cluster_id(), current.members())?),
                None => replaced.map(|cluster| Former { cluster, ..Former::default() }),
            },
            snapshot: origin(&restored)?,
            memberships: if is_own { peers::memberships(server) } else { [].into() },
            peers: if is_own { peers::recorded(server) } else { Vec::new() },
            is_copy: is_copy || (replaced.is_none() && is_of_copy),
        };
        let others = match &current {
            Some(current) => succeed(server, restored, current, &past, &keys)?,
            None => {
                let survey = survey_for_new_machine(server, &past, keys.bundle())?;
                let findings = Findings {
                    restored: restored.cluster_id(),
                    replaced,
                    is_copy: past.makes_copy(&survey.with_quorum),
                };
                atomic_file::write_private(&staged.join(FINDINGS), serde_json::to_vec(&findings)?)?;
                drop(restored);
                Others::before_start(&past, survey)
            }
        };
        drop(current);

        let mut outdated = vec![fencing::FILE, rejoin::FILE, join::FILE, FINDINGS];
        // The snapshot may be from the middle of this cluster's rotation, which must then still be reported as incomplete.
        outdated.extend((!is_own).then_some(keys::rotation::FILE));
        if !keys.is_same_cluster {
            // A master of the same cluster keeps the kubeconfig, by which it knows to keep its address.
            outdated.extend([
                peers::ADMIN_KUBECONFIG,
                settings::FILE,
                settings::last_start::FILE,
                peers::FILE,
                peers::MEMBERSHIPS,
            ]);
        }
        if keys.is_same_cluster {
            Known::read(server)?;
        }
        Known::keep_if_valid(server, &keys)?;
        keys.commit(server, &staged)?;
        let aside = self.staging.commit(&outdated)?;
        Decision::complete(server)?;
        Ok(Recovered { aside, others })
    }
}

/// Makes the `restored` store the successor of the `current` one, whose member, settings and revision it takes over.
fn succeed(
    server: &Path,
    restored: StoppedMember,
    current: &StoppedMember,
    past: &Past,
    keys: &Decision,
) -> Result<Others> {
    let own = current.own();
    refuse_clone(&own)?;
    let survey = Survey::take(server, keys.bundle(), past.addresses())?;
    let outcome = decide(&Facts { past, own: &own, with_quorum: &survey.with_quorum, is_unconfirmed_reset: false });
    let others = Others::new(&outcome, survey);
    Known::learn(server, current);
    let mut puts: Vec<(Bytes, Bytes)> = Vec::new();
    // The settings of a test copy lack the original's addresses.
    if current.revision() >= restored.revision() || is_of_copy(&restored)? {
        // A record that is damaged leaves the snapshot's in place.
        let (held, stored) = (current.get(&settings::KEY)?, restored.get(&settings::KEY)?);
        puts.extend(
            held.and_then(|held| settings::carried_over(&held, stored).ok()).map(|value| (settings::KEY, value)),
        );
    }
    found(restored, own, past, outcome, current.revision(), puts).map(|()| others)
}
