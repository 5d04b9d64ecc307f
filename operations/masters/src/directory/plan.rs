//! Decides what a start or a command does to a master's directory (docs/adr/0063). This module does no I/O.
//!
//! The operator says what a restore is for. What other machines answer, and which addresses this one has, can only lead to a rejection.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use raft_store::Bootstrap;

use super::rejection::Reason;
use super::{
    ADMIN_KUBECONFIG, COPY, CopyMarker, JOINED, LEFT_OUT, MEMBERSHIPS, MasterDirectory, PEERS, REJOIN, RESTORING,
    Recorded, Rejection, RejoinRequest, Replacement, Unstarted,
};
use crate::join_token::Token;
use crate::member::socket_address;
use crate::reset::{Assurance, PreviousCluster};
use crate::{keys, settings};

/// What a restore is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The restored cluster takes the original's place, and stops its masters.
    Replace,
    /// The restored cluster runs beside the original, and leaves it alone.
    TestCopy,
}

#[derive(Clone, Copy)]
pub enum Command<'a> {
    /// A start, which may be a join.
    Start(StartFlags<'a>),
    /// The check of an installation, which only asks whether a machine without a store can start.
    Install(StartFlags<'a>),
    Restore(RestoreFacts<'a>),
    Reset {
        current: &'a PreviousCluster,
        assurance: Assurance,
    },
    Rejoin(&'a RejoinRequest),
    /// The promotion of a stopped copy. `responding` is a peer URL of the original at which a process listens.
    Promote {
        current: &'a PreviousCluster,
        responding: Option<&'a str>,
    },
}

#[derive(Clone, Copy)]
pub struct StartFlags<'a> {
    pub join: Option<&'a str>,
    pub token: Option<&'a Token>,
}

#[derive(Clone, Copy)]
pub struct RestoreFacts<'a> {
    pub purpose: Purpose,
    pub snapshot: &'a PreviousCluster,
    /// The peer URLs of the masters of which a test copy would be a copy.
    pub original: &'a [String],
    /// The cluster of the master's store, if that can be read.
    pub current: Option<&'a PreviousCluster>,
    /// Whether the master has keys of the snapshot's cluster.
    pub has_same_keys: bool,
    /// Whether those count for the restored cluster, which a copy's do not.
    pub keeps_keys: bool,
    /// Whether the snapshot is the store that is in place.
    pub is_in_place: bool,
    /// Whether the master was ready when the command began.
    pub was_ready: bool,
}

/// What is known from outside the directory.
#[derive(Clone, Copy)]
pub struct Surroundings<'a> {
    /// The id of the cluster at each of [`Command::peer_urls`] that has a quorum.
    pub quorums: &'a BTreeMap<String, u64>,
    /// Returns whether this machine has an address.
    pub has_address: &'a dyn Fn(IpAddr) -> bool,
}

pub struct Plan {
    pub steps: Vec<Step>,
    pub next: Next,
}

/// One atomic change. Those before a [`Step::Commit`] are made in the staging directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Keeps a copy of the store below `replaced`.
    KeepStore,
    /// Makes the store a new cluster of one.
    BootstrapCluster(Succession),
    /// Records that the store is to replace a cluster, or that it has no purpose.
    RecordRestore(Option<Replacement>),
    MarkCopy(CopyMarker),
    RequestRejoin(RejoinRequest),
    /// Moves the staged files into place, and these out of the way.
    Commit(Vec<&'static str>),
    Remove(&'static str),
}

/// What follows the steps.
pub(crate) enum Next {
    Exit,
    /// The master waits for `xebec cluster restore`, for this reason.
    AwaitPurpose(Reason),
    /// The master joins through this URL, and then opens its new store.
    Join(String, Token),
    Rejoin,
    Open(Bootstrap),
}

/// The clusters that a new one ends, and the peer URLs at which it says so.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Succession {
    pub clusters: BTreeSet<u64>,
    pub peer_urls: BTreeSet<String>,
    /// The clusters that it leaves alone because it is, or was, their copy. Only `--replace` ends them.
    pub spared: BTreeSet<u64>,
}

impl Plan {
    /// Returns what the cluster that this plan bootstraps, if any, ends.
    pub fn succession(&self) -> Option<&Succession> {
        self.steps.iter().find_map(|step| match step {
            Step::BootstrapCluster(succession) => Some(succession),
            _ => None,
        })
    }
}

impl Succession {
    fn of(cluster: &PreviousCluster) -> Self {
        Self {
            clusters: cluster.ids().collect(),
            peer_urls: cluster.known_peer_urls().collect(),
            spared: cluster.spared().collect(),
        }
    }

    /// Adds every cluster that the master in `directory` has been a member of.
    fn and_own(mut self, directory: &MasterDirectory, current: Option<&PreviousCluster>) -> Self {
        self.clusters.extend(directory.store.present());
        self.clusters.extend(directory.memberships.present().into_iter().flatten());
        self.clusters.extend(current.into_iter().flat_map(PreviousCluster::ids));
        self.spared.extend(current.into_iter().flat_map(PreviousCluster::spared));
        self.peer_urls.extend(directory.peers().iter().cloned());
        self.peer_urls.extend(current.into_iter().flat_map(PreviousCluster::known_peer_urls));
        self
    }

    /// A copy ends no cluster. Once it is promoted, it looks for the original at the peer URLs.
    fn ending_nothing(mut self) -> Self {
        self.spared.append(&mut self.clusters);
        self
    }

    fn sparing_nothing(mut self) -> Self {
        self.clusters.append(&mut self.spared);
        self
    }
}

impl RestoreFacts<'_> {
    fn succession(&self, directory: &MasterDirectory) -> Succession {
        let of_snapshot = Succession::of(self.snapshot);
        match self.purpose {
            Purpose::TestCopy => of_snapshot.ending_nothing(),
            Purpose::Replace if self.has_same_keys => of_snapshot.and_own(directory, self.current).sparing_nothing(),
            Purpose::Replace => of_snapshot.sparing_nothing(),
        }
    }
}

impl Command<'_> {
    /// Returns the peer URLs at which to ask for a quorum before this command is planned.
    pub fn peer_urls(&self, directory: &MasterDirectory) -> BTreeSet<String> {
        match self {
            Self::Start(_) => directory.replacement().map(|record| record.peer_urls.clone()).unwrap_or_default(),
            Self::Restore(facts) if facts.purpose == Purpose::Replace => facts.succession(directory).peer_urls,
            Self::Reset { current, .. } => Succession::default().and_own(directory, Some(current)).peer_urls,
            Self::Restore(_) | Self::Install(_) | Self::Rejoin(_) | Self::Promote { .. } => BTreeSet::new(),
        }
    }
}

pub fn plan(directory: &MasterDirectory, command: Command<'_>, around: Surroundings<'_>) -> Result<Plan, Rejection> {
    let exit = |steps| Plan { steps, next: Next::Exit };
    let plan = match command {
        Command::Start(flags) => start(directory, flags, around),
        // The service may have a token that the check lacks.
        Command::Install(StartFlags { join: Some(_), token: None }) => Ok(exit(Vec::new())),
        Command::Install(flags) if directory.lacks_store() => start(directory, flags, around),
        Command::Install(_) => Ok(exit(Vec::new())),
        Command::Restore(facts) => restore(directory, facts, around).map(exit),
        Command::Reset { current, assurance } => reset(directory, current, assurance, around).map(exit),
        Command::Rejoin(request) => Ok(exit(rejoin(directory, request))),
        Command::Promote { current, responding } => promote(directory, current, responding).map(exit),
    };
    plan.map_err(|reason| Rejection { server: directory.path.clone(), reason })
}

fn start(directory: &MasterDirectory, flags: StartFlags<'_>, around: Surroundings<'_>) -> Result<Plan, Reason> {
    let only = |next| Ok(Plan { steps: Vec::new(), next });
    if directory.rejoin.exists() {
        return only(Next::Rejoin);
    }
    if directory.awaits_purpose() {
        return only(Next::AwaitPurpose(Reason::NoPurpose));
    }
    if let Recorded::Damaged(cause) = &directory.joined {
        return Err(Reason::DamagedJoin(cause.clone()));
    }
    if let Some(api) = ended_by(directory)? {
        return Err(Reason::LeftOut { api });
    }
    let joined = directory.joined.present();
    let bootstrap = joined.map_or(Bootstrap::Alone, |joined| Bootstrap::Existing { members: joined.members.clone() });
    if directory.store.exists() {
        if let Some(replacement) = directory.replacement()
            && let Err(reason) = refuse_replacement(directory, replacement, around)
        {
            // A start that only failed would be repeated until the original is silent for a moment.
            return Ok(Plan { steps: vec![Step::RecordRestore(None)], next: Next::AwaitPurpose(reason) });
        }
        if let Some(CopyMarker::Test(original)) = directory.copy.present() {
            refuse_masters_address(original, around)?;
        }
        let is_import = directory.unstarted == Some(Unstarted::Import);
        let steps = Vec::from_iter(is_import.then(|| Step::BootstrapCluster(Succession::default())));
        return Ok(Plan { steps, next: Next::Open(bootstrap) });
    }
    match (flags.join, flags.token, joined) {
        (Some(url), Some(token), _) => only(Next::Join(url.to_owned(), token.clone())),
        (_, _, Some(joined)) if joined.complete => only(Next::Open(bootstrap)),
        (Some(_), None, _) => Err(Reason::JoinNeedsToken),
        (None, _, Some(_)) => Err(Reason::InterruptedJoin),
        // An empty cluster would have the same CA, so nodes would trust it, and stop their pods.
        (None, _, None) if !directory.peers().is_empty() => Err(Reason::LostStoreWithPeers),
        (None, _, None) if directory.has_served() || directory.has_saved_keys => Err(Reason::LostStore),
        (None, Some(Token::Generated(_)), None) => Err(Reason::TokenNeedsJoin),
        (None, _, None) => only(Next::Open(Bootstrap::Alone)),
    }
}

fn restore(
    directory: &MasterDirectory,
    facts: RestoreFacts<'_>,
    around: Surroundings<'_>,
) -> Result<Vec<Step>, Reason> {
    if facts.is_in_place && !directory.awaits_purpose() {
        return Err(Reason::NoBackup);
    }
    let is_original = facts.has_same_keys && !directory.copy.exists();
    let succession = facts.succession(directory);
    let mut steps = Vec::new();
    match facts.purpose {
        Purpose::TestCopy => {
            refuse_masters_address(facts.original, around)?;
            if (directory.has_served() || directory.is_node) && !CopyMarker::is_test(&directory.copy) {
                return Err(Reason::CopyOnMaster);
            }
            steps.push(Step::BootstrapCluster(succession));
            steps.push(Step::MarkCopy(CopyMarker::Test(facts.original.to_vec())));
        }
        Purpose::Replace => {
            if is_original && directory.store.present().is_some() && !directory.awaits_purpose() {
                refuse_second_reset(directory)?;
            }
            // The other members of such a store were restored from the same snapshot, and may run already.
            let keeps_members =
                facts.is_in_place && directory.unstarted == Some(Unstarted::Restore { has_peers: true });
            // A running clone of a sole master is ready too, and has the id of a cluster that it is no member of.
            let is_own = |url: &String| directory.peers().contains(url) || around.is_local(url);
            let is_ready_member = facts.was_ready && around.quorums.keys().all(is_own);
            let exempt = directory.store.present().copied().filter(|_| is_ready_member || keeps_members);
            refuse_quorum(around, exempt)?;
            let replacement = Replacement { peer_urls: succession.peer_urls.clone(), exempt };
            if !keeps_members {
                steps.push(Step::BootstrapCluster(succession));
            }
            steps.push(Step::RecordRestore(Some(replacement)));
        }
    }
    let mut outdated = vec![LEFT_OUT, REJOIN, JOINED, RESTORING, COPY];
    // The snapshot may be from the middle of this cluster's rotation, which must then still be reported as incomplete.
    if !is_original {
        outdated.push(keys::rotation::FILE);
    }
    // A master of the same cluster keeps the kubeconfig, by which it knows to keep its address.
    if !facts.keeps_keys {
        outdated.extend([ADMIN_KUBECONFIG, settings::FILE, settings::last_start::FILE, PEERS, MEMBERSHIPS]);
    }
    steps.push(Step::Commit(outdated));
    Ok(steps)
}

fn reset(
    directory: &MasterDirectory,
    current: &PreviousCluster,
    assurance: Assurance,
    around: Surroundings<'_>,
) -> Result<Vec<Step>, Reason> {
    if directory.awaits_purpose() {
        return Err(Reason::NoPurpose);
    }
    // A new cluster id would void the checks of the first start.
    if directory.replacement().is_some() || directory.unstarted.is_some() {
        return Ok(vec![Step::Remove(REJOIN)]);
    }
    refuse_second_reset(directory)?;
    let has_quorum = assurance.had_quorum || around.quorums.values().any(|cluster| *cluster == current.id);
    if has_quorum && !assurance.was_ready && !assurance.accepts_loss {
        return Err(Reason::ResetBesideQuorum);
    }
    let mut succession = Succession::default().and_own(directory, Some(current));
    succession.peer_urls.retain(|url| !current.own.peer_urls.contains(url));
    if directory.copy.exists() {
        succession = succession.ending_nothing();
    }
    Ok(vec![Step::KeepStore, Step::Remove(REJOIN), Step::BootstrapCluster(succession)])
}

fn rejoin(directory: &MasterDirectory, request: &RejoinRequest) -> Vec<Step> {
    // The operator has decided against a pending replacement, which must not happen if the rejoin fails.
    let mut steps = Vec::from_iter(directory.replacement().map(|_| Step::RecordRestore(None)));
    steps.push(Step::RequestRejoin(request.clone()));
    steps
}

fn promote(
    directory: &MasterDirectory,
    current: &PreviousCluster,
    responding: Option<&str>,
) -> Result<Vec<Step>, Reason> {
    if directory.awaits_purpose() {
        return Err(Reason::NoPurpose);
    }
    if !directory.copy.exists() {
        return Ok(Vec::new());
    }
    if current.members.len() > 1 {
        return Err(Reason::PromotionWithPeers);
    }
    if let Some(url) = responding {
        return Err(Reason::OriginalResponds(url.to_owned()));
    }
    Ok(vec![Step::BootstrapCluster(Succession::of(current).ending_nothing()), Step::Remove(COPY)])
}

impl Surroundings<'_> {
    fn is_local(&self, peer_url: &str) -> bool {
        socket_address(peer_url).is_some_and(|address| (self.has_address)(address.ip()))
    }
}

/// A master that was a ready member has left the others running. Unless its command still waits, their silence may only mean that
/// they boot later.
fn refuse_replacement(
    directory: &MasterDirectory,
    replacement: &Replacement,
    around: Surroundings<'_>,
) -> Result<(), Reason> {
    let was_member = replacement.exempt.is_some_and(|cluster| directory.store.present() != Some(&cluster));
    if was_member && !directory.is_attended {
        return refuse_quorum(around, None).and(Err(Reason::NoPurpose));
    }
    refuse_quorum(around, replacement.exempt)
}

/// A cluster with an unknown id counts too: it may be the original after a reset.
fn refuse_quorum(around: Surroundings<'_>, exempt: Option<u64>) -> Result<(), Reason> {
    let obstacles = around.quorums.iter().filter(|(_, cluster)| Some(**cluster) != exempt);
    let peer_urls = Vec::from_iter(obstacles.map(|(url, _)| url.clone()));
    if peer_urls.is_empty() { Ok(()) } else { Err(Reason::OriginalHasQuorum { peer_urls }) }
}

/// Every machine has loopback, so that address names no master.
fn refuse_masters_address(original: &[String], around: Surroundings<'_>) -> Result<(), Reason> {
    let mut addresses = original.iter().filter_map(|url| socket_address(url)).map(|address| address.ip());
    let own = addresses.find(|address| !address.is_loopback() && (around.has_address)(*address));
    own.map_or(Ok(()), |address| Err(Reason::CopyAtMastersAddress(address)))
}

/// A second restore or reset would make a second cluster.
fn refuse_second_reset(directory: &MasterDirectory) -> Result<(), Reason> {
    ended_by(directory)?.map_or(Ok(()), |api| Err(Reason::SecondReset { api }))
}

/// Returns the API's URL of the cluster that has ended the one in the store.
fn ended_by(directory: &MasterDirectory) -> Result<Option<String>, Reason> {
    match (&directory.left_out, directory.store.present()) {
        (Recorded::Damaged(cause), _) => Err(Reason::DamagedNotice(cause.clone())),
        (Recorded::Present(notice), Some(cluster)) if notice.ends(*cluster) => Ok(Some(notice.api.clone())),
        _ => Ok(None),
    }
}

#[cfg(test)]
mod tests;
