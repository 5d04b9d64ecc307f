//! Runs one Raft member on its own thread: openraft, the calls between members, the proposals, the leases and the reads share one small
//! runtime.
//!
//! The dedicated thread keeps heartbeats on time whatever else the process does, and makes switches between these tasks cheap.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use openraft::SnapshotPolicy;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::JoinSet;

use super::candidacy::Candidacy;
use super::election::Election;
use super::failover::Failover;
use super::format::FormatUpgrade;
use super::hand_over::{yield_leadership, yield_without_commits};
use super::hash_check::HashCheck;
use super::integrity::Integrity;
use super::maintenance::{attributes, checkpoint, publish, take_care};
use super::membership::Change;
use super::network::Network;
use super::observe::{ApplyWatches, follow_role, watch_leadership, watch_members};
use super::prober::Prober;
use super::reconfigure::Reconfigure;
use super::relocation::keep_address;
use super::service::{Accepted, PeerService};
use super::state_machine::{Applied, StateMachine};
use super::transfer::Incoming;
use super::types::{MemberInfo, TypeConfig};
use super::verifier::Verifier;
use super::watchdog::watch_files;
use crate::config::{Config, OpenError, Options};
use crate::log::LogStorage;
use crate::metrics::Metrics;
use crate::peer::{LocalMember, PeerNetwork, Peers, Service, Timers, listen, serve_all};
use crate::planted::{Bug, planted};
use crate::repair::Defect;
use crate::store::driver::Driver;
use crate::store::leader_leases::LeaderLeases;
use crate::store::lessor::Lessor;
use crate::store::proposals::Proposals;
use crate::store::read_index::{Queues, ReadIndex, Rounds};
use crate::threads::Background;
use crate::{Leadership, limits};

type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// The log and the state machine of a member, which are handed over to Raft when it starts.
pub struct Storage {
    pub log: LogStorage,
    pub state_machine: StateMachine,
}

/// Everything that a member's Raft thread needs at its start, except for the log and the state machine.
pub struct Parts {
    pub config: Config,
    pub options: Options,
    pub me: LocalMember,
    /// The members with which a new cluster is bootstrapped. It is set only if this member is one of them.
    pub initial_members: Option<BTreeMap<u64, MemberInfo>>,
    pub network: Arc<dyn PeerNetwork>,
    /// The directory in which snapshots from other members are received.
    pub snapshots: PathBuf,
    pub integrity: Arc<Integrity>,
    pub log_kept: Arc<dyn Fn() -> Option<u64> + Send + Sync>,
    pub proposals: Arc<Proposals>,
    pub lessor: Arc<Lessor>,
    pub leases: Arc<LeaderLeases>,
    pub reads: ReadIndex,
    pub waiters: Queues,
    pub followed: ApplyWatches,
    pub leadership: watch::Sender<Leadership>,
    pub leads: Arc<AtomicBool>,
    pub sole_voter: Arc<AtomicBool>,
    pub checkpoint_due: Arc<Notify>,
    pub format_upgrade: FormatUpgrade,
    pub metrics: Metrics,
}

/// A running member.
pub struct Node {
    pub raft: Raft,
    pub peers: Arc<Peers>,
    pub prober: Arc<Prober>,
    pub reconfigure: Arc<Reconfigure>,
    /// The runtime of the member's thread.
    pub runtime: Handle,
    /// Whether this member has published its name and addresses to the other members.
    pub published: watch::Receiver<bool>,
    /// Receives the reason why the member has stopped on its own. The value is `None` until that happens.
    pub ended: watch::Receiver<Option<String>>,
    stop: Mutex<Option<oneshot::Sender<()>>>,
    thread: Mutex<Option<Background>>,
}

/// The handles that become available once the member is running.
struct Running {
    prober: Arc<Prober>,
    reconfigure: Arc<Reconfigure>,
    runtime: Handle,
}

type Started = oneshot::Sender<Result<Running, OpenError>>;

impl Node {
    /// Starts the member's thread, and returns once Raft is running. There may be no leader yet.
    pub async fn start(parts: Parts, storage: Storage) -> Result<Self, OpenError> {
        let (stop, stopped) = oneshot::channel();
        let (started, running) = oneshot::channel();
        let (ending, ended) = watch::channel(None);
        let (publishing, published) = watch::channel(false);
        let thread = Background::start("raft", move || async move {
            ending.send_replace(run(parts, storage, started, stopped, publishing).await);
        });
        let thread = thread.map_err(|error| OpenError::Raft(error.to_string()))?;
        let running = running.await.map_err(|_| OpenError::Raft("the Raft thread has exited".to_owned()))??;
        Ok(Self {
            raft: running.prober.raft.clone(),
            peers: running.prober.peers.clone(),
            prober: running.prober,
            reconfigure: running.reconfigure,
            runtime: running.runtime,
            published,
            ended,
            stop: Mutex::new(Some(stop)),
            thread: Mutex::new(Some(thread)),
        })
    }

    /// Stops the member and waits until its thread has ended.
    pub async fn stop(&self) {
        self.signal_stop();
        let thread = self.thread.lock().take();
        if let Some(thread) = thread
            && !thread.ended().await
        {
            tracing::error!("the Raft thread panicked");
        }
    }

    fn signal_stop(&self) {
        if let Some(stop) = self.stop.lock().take() {
            let _ = stop.send(());
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.signal_stop();
    }
}

/// Runs the member until it is stopped or cannot continue. In the latter case it returns the reason.
async fn run(
    parts: Parts,
    storage: Storage,
    started: Started,
    stopped: oneshot::Receiver<()>,
    published: watch::Sender<bool>,
) -> Option<String> {
    let proposals = parts.proposals.clone();
    let leads = parts.leads.clone();
    let (integrity, view) = (parts.integrity.clone(), parts.leases.view.clone());
    let mut ending = integrity.ending.subscribe();
    let (running, mut work) = match Box::pin(start(parts, storage, published)).await {
        Ok(started) => started,
        Err(error) => {
            drop(started.send(Err(error)));
            return None;
        }
    };
    let (raft, mut excluded) = (running.prober.raft.clone(), running.prober.peers.excluded());
    if started.send(Ok(running)).is_err() {
        return None;
    }
    let why = tokio::select! {
        _ = stopped => None,
        rejection = excluded.wait_for(Option::is_some) => {
            rejection.ok().and_then(|rejection| rejection.as_ref().map(ToString::to_string))
        }
        why = ending.wait_for(Option::is_some) => why.ok().and_then(|why| why.clone()),
        // Whichever ends first.
        _ = work.join_next() => Some(why_stopped(&raft, &integrity, &view)),
    };
    if let Some(why) = &why {
        tracing::error!(%why, "this store member is stopping");
    }
    leads.store(false, Ordering::SeqCst);
    proposals.close();
    work.shutdown().await;
    if let Err(error) = raft.shutdown().await {
        tracing::error!(%error, "Raft did not shut down cleanly");
    }
    why
}

/// Returns the reason why Raft has stopped. If damaged data was the cause, this also arranges that the member is repaired at its next
/// start.
fn why_stopped(raft: &Raft, integrity: &Integrity, view: &ArcSwap<Applied>) -> String {
    let Err(error) = raft.metrics().borrow_watched().running_state.clone() else {
        return "Raft has stopped".to_owned();
    };
    if let Some(damage) = integrity.damage_met(view) {
        integrity.end_for_repair(Defect::Unreadable, &damage.to_string());
    }
    format!("Raft has stopped: {error}")
}

/// Starts Raft and the peer listeners of this member. Returns the handles of the running member, and its background tasks.
async fn start(
    parts: Parts,
    storage: Storage,
    published: watch::Sender<bool>,
) -> Result<(Running, JoinSet<()>), OpenError> {
    let (config, network) = (&parts.config, network(&parts, &storage.log));
    let peers = network.peers.clone();
    let listeners = listen(&config.listen_peer_urls, &*parts.network).await?;
    let raft = start_raft(network.clone(), storage).await?;
    if !parts.integrity.repairs.is_pending() {
        let initial_members = parts.initial_members.clone();
        take_lead(&raft, &peers, initial_members, &parts.sole_voter).await?;
    }
    parts.followed.set_members(&raft, &peers).await?;
    let service = Arc::new(service(&parts, &raft, &network));
    let leadership = parts.leadership.subscribe();
    let driver = Driver {
        raft: raft.clone(),
        peers: peers.clone(),
        proposals: parts.proposals.clone(),
        leadership: leadership.clone(),
        sole_voter: parts.sole_voter.clone(),
        retry: config.heartbeat,
    };
    let rounds = |pace| Rounds {
        pace,
        raft: raft.clone(),
        peers: peers.clone(),
        leadership: leadership.clone(),
        applied: parts.followed.index.clone(),
        request_timeout: config.request_timeout(),
        retry: config.heartbeat,
    };
    let (prober, reconfigure) = (service.prober.clone(), service.reconfigure.clone());
    let running = Running { prober: prober.clone(), reconfigure: reconfigure.clone(), runtime: Handle::current() };
    // Tasks, those that every write wakes apart: to wake the thread's outermost future costs a system call.
    let mut work = serve_all(listeners, &peers, &(service.clone() as Arc<dyn Service>));
    work.spawn(driver.run());
    for (pace, waiters) in parts.waiters {
        work.spawn(rounds(pace).run(waiters));
    }
    let role = follow_role(&raft, &mut work);
    work.spawn(verify(
        service.clone(),
        attributes(&peers, config),
        parts.options,
        parts.format_upgrade,
        leadership.clone(),
    ));
    let (lessor, proposals, config) = (parts.lessor, parts.proposals, parts.config);
    let (due, kept, sole_voter) = (parts.checkpoint_due, parts.log_kept, parts.sole_voter);
    let (sender, leads, mut followed) = (parts.leadership, parts.leads, parts.followed);
    work.spawn(async move {
        tokio::select! {
            () = lessor.run(leadership.clone(), proposals) => {}
            () = checkpoint(&prober, &due, &*kept) => {}
            () = watch_members(&raft, role.clone(), &peers, followed.removed.clone(), &sole_voter) => {}
            () = publish(&raft, &peers, &reconfigure, &config, leadership.clone(), published) => {}
            () = take_care(&raft, role.clone(), &reconfigure, config.heartbeat) => {}
            () = service.failover.run() => {}
            _ = yield_leadership(&raft, &reconfigure, &network.candidacy, &prober.integrity, leadership.clone(), config.election_timeout / 2) => {}
            _ = service.election.run(role.clone()) => {}
            () = watch_leadership(&prober, role.clone(), &mut followed.term, service.heard.subscribe(), &sender, &leads) => {}
        }
    });
    Ok((running, work))
}

/// Runs the member's background checks forever. They probe the other members, verify this member's files, address and data hash, notice a
/// leader without commits, and upgrade the data format when that is possible.
async fn verify(
    service: Arc<PeerService>,
    attributes: Change,
    options: Options,
    format_upgrade: FormatUpgrade,
    leadership: watch::Receiver<Leadership>,
) {
    let prober = &service.prober;
    tokio::join!(
        prober.run(),
        format_upgrade.run(prober),
        yield_without_commits(&service.raft, &service.reconfigure),
        watch_files(prober, &service.leases.view),
        keep_address(prober, &attributes, leadership),
        service.hash_check.run(options.hash_check_interval),
    );
}

fn service(parts: &Parts, raft: &Raft, network: &Network) -> PeerService {
    let prober = Arc::new(Prober::new(raft.clone(), network.peers.clone(), parts.integrity.clone()));
    network.verifier.prober.get_or_init(|| prober.clone());
    let (heard, hearing) = watch::channel(tokio::time::Instant::now());
    let election = Arc::new(Election::new(prober.clone(), network.candidacy.clone(), hearing.clone()));
    PeerService {
        raft: raft.clone(),
        peers: network.peers.clone(),
        reads: parts.reads.clone(),
        leases: parts.leases.clone(),
        reconfigure: Arc::new(Reconfigure::new(prober.clone(), parts.config.election_timeout)),
        accepted: Accepted::default(),
        failover: Arc::new(Failover::new(raft, network, hearing, election.clone())),
        election,
        hash_check: Arc::new(HashCheck {
            prober: prober.clone(),
            view: parts.leases.view.clone(),
            applied: parts.followed.index.clone(),
            reads: parts.reads.clone(),
        }),
        prober,
        incoming: Incoming::new(parts.snapshots.clone(), parts.me.cluster),
        disk: parts.integrity.disk.clone(),
        heard,
    }
}

fn network(parts: &Parts, log: &LogStorage) -> Network {
    let peers = Peers::new(
        parts.me,
        parts.network.clone(),
        Handle::current(),
        Timers::new(&parts.config, &parts.options),
        parts.metrics.clone(),
    );
    Network {
        peers: Arc::new(peers),
        candidacy: Arc::new(Candidacy::new(log.votes())),
        verifier: Arc::new(Verifier::new(parts.leases.view.clone())),
    }
}

async fn start_raft(network: Network, storage: Storage) -> Result<Raft, OpenError> {
    let failed = |error: String| OpenError::Raft(error);
    let millis = |duration: std::time::Duration| duration.as_millis() as u64;
    let (member, timers) = (network.peers.me.member, network.peers.timers);
    let heartbeat = millis(timers.heartbeat);
    let (response_timeout, vote_timeout) = if planted(Bug::DropLateHeartbeat) {
        (heartbeat, 5 * heartbeat)
    } else {
        (millis(timers.response_timeout()), millis(timers.vote_timeout()))
    };
    let raft_config = openraft::Config {
        cluster_name: "store".to_owned(),
        // `Election` keeps the time. What is left of these is how long openraft waits for responses (docs/adr/0097).
        enable_tick: false,
        enable_elect: false,
        heartbeat_interval: response_timeout,
        election_timeout_min: vote_timeout,
        election_timeout_max: vote_timeout + 1,
        // A member that is repaired begins with an empty log, and one that went back in time catches up.
        allow_log_reversion: Some(!planted(Bug::IgnoreReversion)),
        // Checkpoints follow the log's size, not its number of entries.
        snapshot_policy: SnapshotPolicy::Never,
        // The log is kept by its size: see `checkpoint`.
        max_in_snapshot_log_to_keep: u64::MAX / 2,
        enable_pre_vote: Some(true),
        backoff: Some(format!("{heartbeat}ms")),
        // Proposals come in batches already.
        api_batch_capacity: Some(64),
        api_channel_size: Some(1024),
        notification_channel_size: Some(1024),
        // A restarted leader stands for election again: its new term proves what was committed.
        enable_leader_restore: Some(false),
        ..Default::default()
    };
    let raft_config = Arc::new(raft_config.validate().map_err(|error| failed(error.to_string()))?);
    let snapshots = storage.state_machine.snapshots();
    let raft = Raft::new(member, raft_config, network, storage.log, storage.state_machine).await;
    snapshots.lock().has_started = true;
    raft.map_err(|error| failed(error.to_string()))
}

/// Initializes a new cluster if this member is one of `initial_members`. If this member is the only voter of an existing cluster, it
/// becomes the leader at once, without waiting for an election timeout.
async fn take_lead(
    raft: &Raft,
    peers: &Peers,
    initial_members: Option<BTreeMap<u64, MemberInfo>>,
    sole_voter: &AtomicBool,
) -> Result<(), OpenError> {
    let member = peers.me.member;
    if let Some(initial_members) = &initial_members {
        peers.set_members(&initial_members.clone().into(), []);
    }
    let failed = |error: String| OpenError::Raft(error);
    let initialized = raft.is_initialized().await.map_err(|error| failed(error.to_string()))?;
    if !initialized {
        let Some(members) = initial_members else {
            tracing::info!("waiting for the cluster's leader to bring this member up to date");
            return Ok(());
        };
        sole_voter.store(members.len() == 1, Ordering::SeqCst);
        let initialized = raft.initialize(members).await;
        // The other initial members may have bootstrapped, and contacted this member, at the same moment.
        return match initialized {
            Err(error) if !raft.is_initialized().await.unwrap_or(false) => Err(failed(error.to_string())),
            _ => Ok(()),
        };
    }
    let alone = raft.with_raft_state(move |state| {
        let mut voters = state.membership_state.effective().voter_ids();
        voters.next() == Some(member) && voters.next().is_none()
    });
    let alone = alone.await.map_err(|error| failed(error.to_string()))?;
    sole_voter.store(alone, Ordering::SeqCst);
    if alone {
        raft.trigger().elect(false).await.map_err(|error| failed(error.to_string()))?;
    }
    Ok(())
}

const _: () = assert!(limits::PEER_APPEND_BYTES < limits::PEER_FRAME_BYTES);
