//! Restore and reset, which both turn a stopped master's store into a new single-member cluster (docs/adr/0063).
//!
//! Each ends in [`bootstrap_cluster`]. It gives the store a new cluster id and a revision higher than all earlier ones. It also writes a
//! record of the reset, which makes the masters that are not part of the new cluster stop. One rename commits all three changes.

mod previous;
mod promises;
pub(super) mod record;
pub(super) mod restore;
mod survey;

use std::net::TcpStream;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use jiff::Timestamp;
use raft_store::{Member, NewCluster, RestoreOptions, StoppedMember};
use rand::Rng;

use crate::directory::{Command, MasterDirectory, STORE, Succession, Work};
use crate::member::{PROBE_TIMEOUT, first_listening, socket_address};
use crate::{keys, settings};
pub(crate) use previous::PreviousCluster;
use record::{Record, next_revision};
pub(crate) use survey::Survey;

/// The name of a restored store's member until its master starts.
pub(crate) const PLACEHOLDER: &str = "default";

/// The result of a restore or reset.
pub struct Recovered {
    /// The directory that keeps the master's previous data, or `None` if there was none.
    pub aside: Option<PathBuf>,
    /// A sentence for each former master, which says what happens to it.
    pub others: Vec<String>,
}

/// What is known of a master's data before its reset.
#[derive(Clone, Copy, Default)]
pub struct Assurance {
    /// Whether the master was ready when the command began, and so had every write.
    pub was_ready: bool,
    /// Whether the other members had a quorum at that time, which may have needed this master's vote.
    pub had_quorum: bool,
    /// Whether the operator accepts that writes may be lost.
    pub accepts_loss: bool,
}

/// Returns whether the other members of this master's cluster report a quorum. It reads no store, so the master may be running. This
/// blocks, and must run in a blocking thread of the runtime.
pub fn others_have_quorum(server: &Path) -> Result<bool> {
    let directory = MasterDirectory::read(server);
    let survey = Survey::take(server, &keys::bundle_on(server)?, directory.peers().iter().cloned().collect())?;
    Ok(survey.quorums().values().any(|cluster| Some(cluster) == directory.store.present()))
}

/// Resets this master's store to a single-member cluster. Unless the operator accepts a loss, it fails if the master would refuse to start
/// with the store's data, or if the other masters go on without it. Returns `None` if a restore has left nothing to reset. This blocks, and
/// must run in a blocking thread of the runtime.
pub fn reset(server: &Path, assurance: Assurance) -> Result<Option<Recovered>> {
    const UNCHANGED: &str = "nothing was reset";
    let directory = MasterDirectory::read_stopped(server)?;
    let store = server.join(STORE);
    if !assurance.accepts_loss {
        StoppedMember::verify(&store).context(UNCHANGED)?;
    }
    let stopped = StoppedMember::open_accepting_loss(&store)?;
    let current = PreviousCluster::of(&stopped)?;
    refuse_clone(&current.own)?;
    let keys = keys::for_reset(server, &stopped);
    drop(stopped);
    // A rejection says more than lost keys do.
    let bundle = keys.as_ref().map(|keys| keys.bundle().clone()).unwrap_or_default();
    let command = Command::Reset { current: &current, assurance };
    let (plan, survey) = Survey::and_plan(&directory, command, &bundle, |_| false).context(UNCHANGED)?;
    let is_reset = plan.succession().is_some();
    if is_reset {
        keys.context(UNCHANGED)?.apply(server)?;
    }
    let aside = Work::in_place(server, current.own).perform(&plan.steps)?;
    Ok(is_reset.then(|| Recovered { aside, others: survey.describe(&plan, |_| false) }))
}

/// Makes a stopped copy the cluster itself. This blocks, and must run in a blocking thread of the runtime.
pub fn promote(server: &Path) -> Result<()> {
    let directory = MasterDirectory::read_stopped(server)?;
    let stopped = StoppedMember::open(&server.join(STORE))?;
    let current = PreviousCluster::of(&stopped)?;
    let mut record = settings::Record::of(&stopped)?;
    drop(stopped);
    let original = record.iter().flat_map(|record| &record.original).flat_map(|original| original.peer_urls.clone());
    let responding = tokio::runtime::Handle::current().block_on(first_listening(original.collect()));
    let command = Command::Promote { current: &current, responding: responding.as_deref() };
    let (plan, _) = Survey::and_plan(&directory, command, &keys::Bundle::default(), |_| false)?;
    if let Some(record) = &mut record {
        record.promote("root", Timestamp::now())?;
    }
    let member = NewMember { own: current.own, seen: 0, settings: record };
    Work { server, staging: None, member }.perform(&plan.steps).map(drop)
}

/// Fails if masters still run that the last reset of `member` has yet to stop. They accept its notice only under the members' CA in `keys`,
/// so that CA must not be replaced yet. This blocks, and must run in a blocking thread of the runtime.
pub(crate) fn refuse_new_peer_ca(server: &Path, member: &StoppedMember, keys: &keys::Bundle) -> Result<()> {
    let Record { replaces, unaware, .. } = PreviousCluster::of(member)?.record.unwrap_or_default();
    let responses = Survey::take(server, keys, unaware)?.clusters.into_iter();
    let running = Vec::from_iter(responses.filter(|(_, cluster)| replaces.contains(cluster)).map(|(url, _)| url));
    ensure!(
        running.is_empty(),
        "the former masters or witness at {} still run, and a new CA for the store's members would leave them as a second cluster: stop \
         them, start this master again, and rejoin the masters with --join",
        running.join(", ")
    );
    Ok(())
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

/// Returns the options for restoring a cluster with a single member into the directory `store`. The member gets a placeholder name, which
/// is replaced when it starts.
pub(super) fn only_member(store: &Path) -> RestoreOptions {
    let (name, urls) = (PLACEHOLDER.to_owned(), vec!["http://localhost:2380".to_owned()]);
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

/// The only member of a new cluster, and what it adds to its store's data.
#[derive(Default)]
pub(crate) struct NewMember {
    pub own: Member,
    /// A revision that clients may have seen.
    pub seen: i64,
    /// The cluster's settings, unless they stay as they are.
    pub settings: Option<settings::Record>,
}

/// Makes the data of `store` a new cluster of one.
pub(crate) fn bootstrap_cluster(store: StoppedMember, member: &NewMember, succession: &Succession) -> Result<()> {
    let cluster_id = rand::rng().random_range(1..u64::MAX);
    let Succession { clusters: replaces, peer_urls: unaware, spared } = succession.clone();
    let record = Record { cluster: cluster_id, replaces, unaware, spared };
    let revision = next_revision(store.revision().max(member.seen), Timestamp::now());
    let mut puts = promises::withdrawn(&store)?;
    if let Some(settings) = &member.settings {
        puts.push((settings::KEY, serde_json::to_vec(settings)?.into()));
    }
    puts.push((Bytes::from_static(record::KEY), record.to_json().into()));
    let Member { name, peer_urls, .. } = member.own.clone();
    store.bootstrap(NewCluster { cluster_id, name, peer_urls, revision, puts })?;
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
