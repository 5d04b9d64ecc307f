//! Decides which keys a master has (docs/adr/0162). This module does no I/O.
//!
//! These hold for every plan:
//! - A retired key replaces no version that has retired it, and a restore brings none back but a root key that the snapshot needs.
//! - Every credential of the plan is whole.
//! - The plan has every root key of the store that will be served.

use std::cmp::Ordering;

use health::invariant;
use serde::{Deserialize, Serialize};

use super::credential::Fingerprints;
use super::{Bundle, Credential};

/// The keys that one place has.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    pub bundle: Bundle,
    /// The keys that this place knows to be retired, including those that the bundle names.
    pub retired: Fingerprints,
    /// The stored entry that these keys are, or were last compared with.
    pub position: Option<Position>,
}

/// Identifies a version of the stored bundle. Revisions show an order only within one store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    pub cluster: u64,
    pub revision: i64,
}

pub struct Facts<'a> {
    /// The master's saved keys, if their file is whole.
    pub saved: Option<&'a Source>,
    pub files: &'a Source,
    /// Whether a version of Xebec that does not save keys has run last, so that the files count before the saved keys.
    pub are_files_newer: bool,
    /// The keys in the master's own store, if they can be read.
    pub store: Option<&'a Source>,
    pub occasion: Occasion<'a>,
}

#[derive(Clone, Copy)]
pub enum Occasion<'a> {
    /// The store is about to open. `is_alone` says that the store has been read, and has no other member.
    Start { is_alone: bool },
    /// The master keeps its store: it runs, or is reset.
    Keep,
    /// The store is replaced with this snapshot.
    Restore(&'a Source),
    /// The master joins the cluster that has these keys.
    Join(&'a Source),
}

#[derive(Default)]
pub struct Plan {
    pub keys: Source,
    /// The credentials that must be made, and are missing from `keys` until then.
    pub create: Vec<Credential>,
    /// The credentials of which the master gives up a version that is not known to be older.
    pub overruled: Vec<Credential>,
    /// Whether the master had keys of the cluster that it restores or joins.
    pub is_same_cluster: bool,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    #[error("{0} is lost or damaged")]
    Lost(Credential),
    #[error("this master and the snapshot disagree about {0}, and either may have a revoked version")]
    Conflict(Credential),
    #[error("this master has lost {0}, and the snapshot's was revoked")]
    Revoked(Credential),
}

/// A whole version of one credential.
struct Version<'a> {
    source: &'a Source,
    keys: Fingerprints,
}

impl Facts<'_> {
    fn on_disk(&self) -> &Source {
        self.saved.filter(|_| !self.are_files_newer).unwrap_or(self.files)
    }
}

impl Source {
    fn version(&self, credential: Credential) -> Option<Version<'_>> {
        Some(Version { source: self, keys: credential.keys(&self.bundle)? })
    }

    pub fn is_of_same_cluster(&self, other: &Self) -> bool {
        let shares_key = |credential: Credential| {
            let [own, its] = [self, other].map(|source| credential.keys(&source.bundle).unwrap_or_default());
            !(own.is_disjoint(&its) && own.is_disjoint(&other.retired) && its.is_disjoint(&self.retired))
        };
        !self.retired.is_disjoint(&other.retired) || Credential::ALL.into_iter().any(shares_key)
    }

    /// Returns the credentials that still have a retired key.
    pub fn with_retired_key(&self) -> impl Iterator<Item = Credential> {
        let has_one = |credential: &Credential| {
            credential.keys(&self.bundle).is_some_and(|keys| !keys.is_disjoint(&self.retired))
        };
        Credential::ALL.into_iter().filter(has_one)
    }
}

impl Version<'_> {
    /// Returns whether this version has retired a key of `other`, and knows all its other keys.
    fn supersedes(&self, other: &Self) -> bool {
        let mut dropped = other.keys.difference(&self.keys).peekable();
        dropped.peek().is_some() && dropped.all(|key| self.source.retired.contains(key))
    }

    /// Compares two versions by age; the greater is newer. Returns `None` if they conflict.
    fn compare(&self, other: &Self) -> Option<Ordering> {
        let by_retirement = self.supersedes(other).cmp(&other.supersedes(self));
        let by_revision = match (self.source.position, other.source.position) {
            (Some(own), Some(its)) if own.cluster == its.cluster => own.revision.cmp(&its.revision),
            _ => Ordering::Equal,
        };
        let (has_all, has_only) = (self.keys.is_superset(&other.keys), self.keys.is_subset(&other.keys));
        let order = by_retirement.then(by_revision).then(has_all.cmp(&has_only));
        (order.is_ne() || has_all).then_some(order)
    }
}

/// Returns the keys that the master has from now on.
pub fn decide(facts: &Facts<'_>) -> Result<Plan, Rejection> {
    let incoming = match facts.occasion {
        Occasion::Restore(source) | Occasion::Join(source) => Some(source),
        Occasion::Start { .. } | Occasion::Keep => None,
    };
    let cluster = incoming.or(facts.store).unwrap_or(facts.on_disk());
    let [saved, files, store] = [facts.saved, Some(facts.files), facts.store]
        .map(|source| source.filter(|source| source.is_of_same_cluster(cluster)));
    let mut plan = Plan { is_same_cluster: saved.or(files).or(store).is_some(), ..Plan::default() };
    for source in [saved, files, store, incoming].into_iter().flatten() {
        plan.keys.retired.extend(source.retired.iter().cloned());
    }
    let positions = [saved, store, incoming].into_iter().filter_map(|source| source?.position);
    plan.keys.position = positions.max_by_key(|position| position.revision);

    let mut own = Source { retired: plan.keys.retired.clone(), ..Source::default() };
    for credential in Credential::ALL {
        let [saved, files, store] = [saved, files, store].map(|source| source?.version(credential));
        let held = if facts.are_files_newer { files.or(saved) } else { saved.or(files) };
        let held = newer(store, held, credential, &mut plan.overruled);
        held.iter().for_each(|held| own.bundle.take(credential, &held.source.bundle));
        let chosen = match facts.occasion {
            Occasion::Restore(snapshot) => restored(held, snapshot, credential, &plan.keys.retired)?,
            Occasion::Join(cluster) => joined(held, cluster, credential, facts, &mut plan.overruled),
            Occasion::Start { .. } | Occasion::Keep => held,
        };
        chosen.iter().for_each(|chosen| plan.keys.bundle.take(credential, &chosen.source.bundle));
    }
    let served = &incoming.or(store).unwrap_or(&own).bundle;
    keep_root_keys(&mut plan.keys.bundle, served);
    if let Occasion::Start { is_alone } = facts.occasion {
        plan.create = to_create(&mut plan.keys, &facts.files.bundle, is_alone)?;
    }
    if plan.keys.bundle.lacks(Credential::Ca) {
        return Err(Rejection::Lost(Credential::Ca));
    }
    plan.check_invariants(served);
    Ok(plan)
}

impl Plan {
    fn check_invariants(&self, served: &Bundle) {
        let bundle = &self.keys.bundle;
        let is_whole = |credential: Credential| bundle.lacks(credential) || credential.keys(bundle).is_some();
        invariant(Credential::ALL.into_iter().all(is_whole), "a master takes no damaged key");
        invariant(self.create.iter().all(|new| bundle.lacks(*new)), "a key that exists is not made again");
        let root_keys = bundle.root_keys();
        invariant(served.root_keys().iter().all(|key| root_keys.contains(key)), "a master has its store's root keys");
    }
}

/// Returns the newer version, or else the cluster's.
fn newer<'a>(
    cluster: Option<Version<'a>>,
    own: Option<Version<'a>>,
    credential: Credential,
    overruled: &mut Vec<Credential>,
) -> Option<Version<'a>> {
    let (Some(its), Some(held)) = (&cluster, &own) else {
        return cluster.or(own);
    };
    let order = held.compare(its);
    overruled.extend(order.is_none().then_some(credential));
    if order == Some(Ordering::Greater) { own } else { cluster }
}

fn joined<'a>(
    own: Option<Version<'a>>,
    cluster: &'a Source,
    credential: Credential,
    facts: &Facts<'_>,
    overruled: &mut Vec<Credential>,
) -> Option<Version<'a>> {
    let its = cluster.version(credential);
    // Whoever has a former token must not get a newer key.
    let has_token = facts.on_disk().bundle.token() == cluster.bundle.token();
    if credential.is_rotated_live() && has_token {
        return newer(its, own, credential, overruled);
    }
    let is_given_up =
        own.as_ref().zip(its.as_ref()).is_some_and(|(own, its)| own.compare(its).is_none_or(Ordering::is_gt));
    overruled.extend(is_given_up.then_some(credential));
    its.or(own)
}

fn restored<'a>(
    own: Option<Version<'a>>,
    snapshot: &'a Source,
    credential: Credential,
    retired: &Fingerprints,
) -> Result<Option<Version<'a>>, Rejection> {
    let Some(its) = snapshot.version(credential) else {
        return Ok(own);
    };
    let Some(own) = own else {
        // The snapshot's Secrets need its root key, and only its token opens it.
        let is_needed = matches!(credential, Credential::RootKey | Credential::ServerToken);
        let is_revoked = its.keys.iter().any(|key| retired.contains(key) && !snapshot.retired.contains(key));
        return if is_revoked && !is_needed { Err(Rejection::Revoked(credential)) } else { Ok(Some(its)) };
    };
    let expiry = |version: &Version<'_>| pki::shared_keys::expiry(version.source.bundle.get(credential.files()[0])?);
    let keeps_own = match (own.compare(&its), credential) {
        (Some(order), _) => order.is_gt(),
        (None, Credential::Ca | Credential::ServiceAccountKey) => return Err(Rejection::Conflict(credential)),
        // Up to Xebec 0.6, a change of the others left no trace.
        (None, Credential::RootKey) => true,
        // A rotation of the token also makes a root key, which must not be stored under the former token.
        (None, Credential::ServerToken) => {
            own.source.bundle.root_keys().first().is_some_and(|key| !snapshot.bundle.root_keys().contains(key))
        }
        (None, Credential::FrontProxyCa | Credential::PeerCa | Credential::StoreCa) => expiry(&own) >= expiry(&its),
    };
    Ok(Some(if keeps_own { own } else { its }))
}

/// Appends the root keys of the store that will be served.
fn keep_root_keys(bundle: &mut Bundle, served: &Bundle) {
    let before = bundle.clone();
    let mut lines = before.root_keys();
    let missing = Vec::from_iter(served.root_keys().into_iter().filter(|line| !lines.contains(line)));
    if !missing.is_empty() {
        lines.extend(missing);
        bundle.set_root_keys(&lines);
    }
}

/// Returns the credentials that a starting master makes. It retires the internal CAs whose files an operator has removed.
fn to_create(keys: &mut Source, files: &Bundle, is_alone: bool) -> Result<Vec<Credential>, Rejection> {
    let mut create = Vec::new();
    for credential in Credential::ALL {
        if is_alone && credential.is_internal_ca() && files.lacks(credential) && !files.lacks(Credential::Ca) {
            keys.retired.extend(credential.keys(&keys.bundle).into_iter().flatten());
            keys.bundle.take(credential, files);
        }
        // The store may yet provide these two once it is open.
        if !keys.bundle.lacks(credential) || matches!(credential, Credential::RootKey | Credential::ServerToken) {
            continue;
        }
        if !is_alone || credential == Credential::Ca {
            return Err(Rejection::Lost(credential));
        }
        create.push(credential);
    }
    Ok(create)
}

#[cfg(test)]
pub(super) mod tests;
