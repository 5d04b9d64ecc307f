//! Restore and reset, which both turn a stopped master's store into a new single-member cluster (docs/adr/0063).
//!
//! Every kind of restore and reset ends by calling [`found`], which creates the new cluster. It gives the store a new cluster id and a
//! revision higher than all earlier ones. It also writes a record of the reset, which makes the masters that are not part of the new
//! cluster stop. One rename commits all three changes.

mod others;
mod promises;
pub(super) mod record;
pub(super) mod restore;
mod succession;
mod survey;

use std::net::TcpStream;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use jiff::Timestamp;
use raft_store::{Member, NewCluster, RestoreOptions, StoppedMember};
use rand::Rng;

use super::member::{PROBE_TIMEOUT, socket_address};
use super::{copy, fencing, keys, peers, rejoin, staging};
pub use others::Others;
use record::{Record, next_revision};
use succession::{Facts, Former, Outcome, Past, decide};
use survey::Survey;

/// The store's directory in `DATA_DIR/server`.
pub const STORE: &str = "store";

/// The result of a restore or reset.
pub struct Recovered {
    /// The directory that keeps the master's previous data, or `None` if there was none.
    pub aside: Option<PathBuf>,
    pub others: Others,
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
    let survey = Survey::take(server, &keys::bundle_on(server)?, peers::recorded(server).into_iter().collect())?;
    Ok(raft_store::cluster_id_in(&server.join(STORE)).is_some_and(|cluster| survey.with_quorum.contains(&cluster)))
}

/// Resets this master's store to a single-member cluster. Unless the operator accepts a loss, it fails if the master would refuse to start
/// with the store's data, or if the other masters go on without it. Returns `None` if a restore has left nothing to reset. This blocks, and
/// must run in a blocking thread of the runtime.
pub fn reset(server: &Path, assurance: Assurance) -> Result<Option<Recovered>> {
    staging::finish(server)?;
    if restore::open_pending(server)?.is_some() {
        return rejoin::cancel(server).map(|()| None);
    }
    let store = server.join(STORE);
    if !assurance.accepts_loss {
        StoppedMember::verify(&store).context("nothing was reset")?;
    }
    let current = StoppedMember::open_accepting_loss(&store)?;
    let own = current.own();
    fencing::refuse_reset(server, current.cluster_id())?;
    refuse_clone(&own)?;
    let keys = keys::for_reset(server, &current).context("nothing was reset")?;
    let past = Past {
        store: Some(former(&current, current.cluster_id(), current.members())?),
        snapshot: None,
        memberships: peers::memberships(server),
        peers: peers::recorded(server),
        is_copy: copy::is_copy(server),
    };
    let mut survey = Survey::take(server, keys.bundle(), past.addresses())?;
    survey.with_quorum.extend(assurance.had_quorum.then_some(current.cluster_id()));
    let is_unconfirmed_reset = !assurance.was_ready && !assurance.accepts_loss;
    let outcome = decide(&Facts { past: &past, own: &own, with_quorum: &survey.with_quorum, is_unconfirmed_reset });
    ensure!(
        outcome != Outcome::Refused,
        "nothing was reset: this master was not ready, but its cluster has a quorum at {}. A reset would stop those masters, and lose \
         their newer writes. Start this master, or run `xebec member remove` for it and `{} --join https://MASTER:6443` here. To reset \
         anyway, run `xebec cluster reset --accept-data-loss`",
        Vec::from_iter(survey.clusters.keys().map(String::as_str)).join(", "),
        rejoin::command(server)
    );
    drop(current);
    keys.apply(server)?;
    let aside = staging::copy_aside(server, STORE)?;
    rejoin::cancel(server)?;
    let others = Others::new(&outcome, survey);
    found(StoppedMember::open_accepting_loss(&store)?, own, &past, outcome, 0, Vec::new())?;
    Ok(Some(Recovered { aside: Some(aside), others }))
}

/// Fails if masters still run that the last reset of `member` has yet to stop. They accept its notice only under the members' CA in `keys`,
/// so that CA must not be replaced yet. This blocks, and must run in a blocking thread of the runtime.
pub(crate) fn refuse_new_peer_ca(server: &Path, member: &StoppedMember, keys: &keys::Bundle) -> Result<()> {
    let Record { replaces, unaware, .. } = former(member, member.cluster_id(), Vec::new())?.record.unwrap_or_default();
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

/// Describes the cluster with this id and these members, whose data `member` has.
fn former(member: &StoppedMember, cluster: u64, members: Vec<Member>) -> Result<Former> {
    let record = member.get(record::KEY)?.and_then(|json| serde_json::from_slice::<Record>(&json).ok());
    Ok(Former { cluster, members, record: record.filter(|record| record.cluster == cluster) })
}

/// Makes the data of `member` a new cluster whose only member is `own`. `seen` is a revision that clients may have seen.
fn found(
    member: StoppedMember,
    own: Member,
    past: &Past,
    outcome: Outcome,
    seen: i64,
    mut puts: Vec<(Bytes, Bytes)>,
) -> Result<()> {
    let cluster_id = rand::rng().random_range(1..u64::MAX);
    let record = match outcome {
        Outcome::Replaces { clusters, addresses } => {
            Record { cluster: cluster_id, replaces: clusters, unaware: addresses }
        }
        // Once it is promoted, a copy looks for the original at these addresses.
        Outcome::Copy | Outcome::Refused => {
            Record { cluster: cluster_id, replaces: [].into(), unaware: past.addresses() }
        }
    };
    let revision = next_revision(member.revision().max(seen), Timestamp::now());
    puts.extend(promises::withdrawn(&member)?);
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
