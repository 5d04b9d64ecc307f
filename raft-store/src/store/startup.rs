//! The steps that a start may need before the member serves: waiting for disk space, and repairing its data (ADR 0095).

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;

use super::announce::announce;
use super::open::assemble;
use super::{Store, bootstrap};
use crate::damage::DataError;
use crate::data_dir::{COMPACT_FORMAT, DataDir, Identity};
use crate::disk::release_last_reserve;
use crate::peer::{LocalMember, PeerNetwork, Peers, Tcp, Timers, listen};
use crate::raft::query::{RepairOrder, Report};
use crate::raft::{FormatUpgrade, LogId};
use crate::repair::policy::{Action, Prospect, Verdict, decide};
use crate::repair::{Defect, Inspection, Repairs, await_leader, inspect};
use crate::threads::spawn_blocking;
use crate::{Bootstrap, Config, Metrics, OpenError, Options, limits};

/// A store member during its startup: its data directory is locked, but its Raft log and state database are not open yet.
pub struct Startup {
    pub config: Config,
    pub options: Options,
    pub network: Arc<dyn PeerNetwork>,
    pub data_dir: Arc<DataDir>,
    pub repairs: Arc<Repairs>,
    /// Whether the data directory was created during this start of the member.
    is_new: bool,
}

/// Opens the store. If the disk is full and the member already has data, the call waits for disk space. It does not fail, because a service
/// manager would then restart the process again and again.
pub async fn open(config: Config, options: Options) -> Result<Store, OpenError> {
    let has_data = DataDir::has_identity(&config.data_dir);
    let mut attempts = 0;
    loop {
        match try_open(config.clone(), options.clone(), attempts > 0).await {
            Err(DataError::DiskFull(error)) if has_data => {
                if attempts % 60 == 0 {
                    tracing::error!(%error, "the disk is full: waiting for space to start");
                }
                attempts += 1;
            }
            opened => return Ok(opened?),
        }
        tokio::time::sleep(limits::DISK_LOOK_INTERVAL).await;
    }
}

async fn try_open(config: Config, options: Options, lacked_space: bool) -> Result<Store, DataError> {
    let network = config.peer_network.clone().unwrap_or_else(|| Arc::new(Tcp::new(config.peer_tls.clone())));
    let is_new = !DataDir::has_identity(&config.data_dir);
    let locked = lock(&config, &network).await;
    if matches!(locked, Err(DataError::DiskFull(_))) {
        // The next attempt needs space, for example because the lock file is missing.
        release_last_reserve(&config.data_dir);
    }
    let (data_dir, repairs) = locked?;
    let startup = Startup { config, options, network, data_dir, repairs, is_new };
    let data_dir = startup.data_dir.clone();
    let found = spawn_blocking(move || inspect(&data_dir).map(|(found, _)| found)).await;
    let mut found = found.map_err(|error| OpenError::Log(error.into()))??;
    loop {
        // Only after the inspection, which is slow and writes nothing: a program that fills the disk would take the space meanwhile.
        if lacked_space || found.verdict != Verdict::Whole {
            release_last_reserve(&startup.config.data_dir);
        }
        if let Some(order) = startup.await_order(&found).await? {
            return startup.repair(order).await;
        }
        startup.repairs.clear().map_err(unusable(&startup.config))?;
        match assemble(&startup).await {
            // Replaying the log reads blocks that the inspection has not. With other voters, the member stalls instead.
            Err(DataError::Damaged(damage)) => found.verdict = Verdict::Unusable(damage),
            opened => return opened,
        }
    }
}

/// Locks the data directory, and loads its record of repairs.
async fn lock(config: &Config, network: &Arc<dyn PeerNetwork>) -> Result<(Arc<DataDir>, Arc<Repairs>), DataError> {
    let data_dir = Arc::new(open_data_dir(config, network).await?);
    let repairs = Repairs::load(data_dir.clone()).map_err(unusable(config))?;
    Ok((data_dir, Arc::new(repairs)))
}

impl Startup {
    pub fn me(&self) -> LocalMember {
        let identity = self.data_dir.identity;
        LocalMember { cluster: identity.cluster_id, member: identity.member_id, incarnation: identity.incarnation }
    }

    pub fn format_upgrade(&self) -> FormatUpgrade {
        let delay = self.options.format_delay.unwrap_or(limits::FORMAT_DELAY);
        FormatUpgrade {
            data_dir: self.data_dir.clone(),
            // No older program has used a new directory, so no failed upgrade returns to one.
            delay: if self.is_new { Duration::ZERO } else { delay },
        }
    }

    async fn repair(&self, order: RepairOrder) -> Result<Store, DataError> {
        let repairs = self.repairs.clone();
        let moved = spawn_blocking(move || repairs.move_aside(order)).await;
        moved.map_err(|error| OpenError::Log(error.into()))??;
        let store = assemble(self).await?;
        let finished = tokio::select! {
            biased;
            why = store.ended() => Err(OpenError::Raft(why)),
            () = catch_up(&store, order.goal) => self.repairs.finish().map_err(unusable(&self.config)),
        };
        if let Err(error) = finished {
            store.shutdown().await;
            return Err(error.into());
        }
        tracing::info!(revision = store.revision(), "this member is repaired, and votes again");
        Ok(store)
    }

    /// Estimates whether this member's data can be repaired from the other members. It uses only local information, because no other member
    /// has been contacted yet.
    fn expected_prospect(&self, found: &Inspection) -> Prospect {
        let me = self.data_dir.identity.member_id;
        match (&found.verdict, &found.members) {
            _ if self.config.listen_peer_urls.is_empty() => Prospect::Never,
            // A wrong state does not say who the members are now.
            (Verdict::Wrong(_), _) | (_, None) => Prospect::Now,
            (_, Some(members)) if members.nodes().count() == 1 => Prospect::Never,
            (_, Some(members)) => {
                let others = members.voter_ids().filter(|id| *id != me);
                Prospect::among(others.count(), members.voter_ids().count())
            }
        }
    }

    /// If this member's data is damaged or wrong, waits until the leader orders a repair, and returns that order. The repair policy decides
    /// whether to keep waiting. Returns `None` if the member is to run with its data as it is.
    async fn await_order(&self, found: &Inspection) -> Result<Option<RepairOrder>, OpenError> {
        let Some(cause) = found.verdict.cause() else {
            return Ok(None);
        };
        let mut action = decide(&found.verdict, self.expected_prospect(found));
        let mut has_others =
            found.members.is_some() || self.data_dir.identity.joined || matches!(found.verdict, Verdict::Wrong(_));
        let goes_on = |was_called| {
            has_others |= was_called;
            let prospect = if has_others { Prospect::Later } else { Prospect::Never };
            let next = decide(&found.verdict, prospect);
            if next == Action::AwaitRepair {
                tracing::error!(
                    cause,
                    if_they_are_lost = self.options.advice(),
                    "no leader with a healthy majority has reached this member to repair it: start the other members"
                );
            }
            next
        };
        if action == Action::AwaitRepair {
            match self.listen_for_order(found, &cause, goes_on).await? {
                ControlFlow::Break(order) => return Ok(Some(order)),
                ControlFlow::Continue(next) => action = next,
            }
        }
        if action == Action::Refuse {
            return Err(self.beyond_repair(&found.verdict, cause));
        }
        tracing::warn!(
            cause,
            "no healthy majority can repair this member now: it goes on, and reads of a damaged part fail"
        );
        Ok(None)
    }

    fn beyond_repair(&self, verdict: &Verdict, cause: String) -> OpenError {
        let mut error = match verdict {
            Verdict::Unusable(damage) => damage.clone().into(),
            _ => OpenError::State(cause),
        };
        if let OpenError::LogCorrupt { reason, .. } | OpenError::State(reason) = &mut error {
            let advice = self.options.advice();
            *reason = format!("{reason}. No other member can repair this one. {advice}");
        }
        error
    }

    /// Listens on the peer URLs until the leader orders a repair of this member, and returns `Break` with that order. Returns `Continue`
    /// with the action if `next` chooses an action other than waiting.
    async fn listen_for_order(
        &self,
        found: &Inspection,
        cause: &str,
        next: impl FnMut(bool) -> Action,
    ) -> Result<ControlFlow<RepairOrder, Action>, OpenError> {
        self.repairs.note(Defect::Unreadable, cause);
        tracing::warn!(
            cause,
            "this member's data is wrong: it neither serves nor votes until the leader has repaired it"
        );
        let listeners = listen(&self.config.listen_peer_urls, &*self.network).await?;
        let (runtime, timers) = (tokio::runtime::Handle::current(), Timers::new(&self.config, &self.options));
        let peers = Arc::new(Peers::new(self.me(), self.network.clone(), runtime, timers, Metrics::default()));
        let report =
            Report { peer_urls: self.config.peer_urls.clone(), repairs: self.repairs.list(), ..Report::default() };
        tokio::select! {
            biased;
            outcome = await_leader(listeners, &peers, report, found.summary.clone(), next) => Ok(outcome),
            error = announce(self, found.members.as_ref(), &peers) => Err(error),
        }
    }
}

/// Returns once the member durably has the log entry `goal`, or a committed entry of a later term. Never returns if the member stops first.
async fn catch_up(store: &Store, goal: Option<LogId>) {
    let node = &store.inner.node;
    let mut metrics = node.raft.data_metrics();
    while metrics.borrow_and_update().last_applied < goal {
        if metrics.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
    if !node.prober.integrity.log.sync().await || node.prober.integrity.is_ending() {
        std::future::pending::<()>().await;
    }
}

fn unusable(config: &Config) -> impl Fn(io::Error) -> OpenError {
    |source| OpenError::DataDir { path: config.data_dir.clone(), source }
}

async fn open_data_dir(config: &Config, network: &Arc<dyn PeerNetwork>) -> Result<DataDir, OpenError> {
    let path = &config.data_dir;
    let new = if DataDir::has_identity(path) { None } else { Some(bootstrap::identity(config, network).await?) };
    let joined = matches!(config.bootstrap, Bootstrap::Existing { .. });
    DataDir::open_as(path, config.expected_cluster_id, move || {
        let (cluster, member) = new.expect("a directory without an identity was given one");
        let mut identity = Identity::new(cluster, member);
        identity.joined = joined;
        if config.bootstrap == Bootstrap::Alone {
            identity.format = COMPACT_FORMAT;
        }
        identity
    })
}
