//! What a start may have to do before the member serves: wait for disk space, or repair its data (ADR 0095).

use std::io;
use std::sync::Arc;

use openraft::async_runtime::WatchReceiver;

use super::announce::announce;
use super::open::assemble;
use super::{Store, bootstrap};
use crate::data_dir::{DataDir, Identity};
use crate::disk::{is_disk_full, release_reserve_for_start};
use crate::engine::Engine;
use crate::peer::{LocalMember, PeerNetwork, Peers, Tcp, Timers, listen};
use crate::raft::query::{RepairOrder, Report};
use crate::raft::{LogId, Membership, load_applied};
use crate::repair::{Contact, Defect, Repairs, await_leader, is_damage};
use crate::threads::spawn_blocking;
use crate::{Bootstrap, Config, Metrics, OpenError, Options, limits};

/// A member whose directory is locked, and whose log and state are not open.
pub struct Startup {
    pub config: Config,
    pub options: Options,
    pub network: Arc<dyn PeerNetwork>,
    pub data_dir: Arc<DataDir>,
    pub repairs: Arc<Repairs>,
}

/// A member with data waits for space instead of failing: a service manager would start it again and again.
pub async fn open(config: Config, options: Options) -> Result<Store, OpenError> {
    let has_data = DataDir::has_identity(&config.data_dir);
    let mut attempts = 0;
    loop {
        release_reserve_for_start(&config.data_dir);
        match try_open(config.clone(), options.clone()).await {
            Err(error) if has_data && is_disk_full(&error) => {
                if attempts % 60 == 0 {
                    tracing::error!(%error, "the disk is full: waiting for space to start");
                }
                attempts += 1;
            }
            opened => return opened,
        }
        tokio::time::sleep(limits::DISK_LOOK_INTERVAL).await;
    }
}

async fn try_open(config: Config, options: Options) -> Result<Store, OpenError> {
    let network = config
        .peer_network
        .clone()
        .unwrap_or_else(|| Arc::new(Tcp::new(config.peer_tls.clone())));
    let data_dir = Arc::new(open_data_dir(&config, &network).await?);
    let repairs = Arc::new(Repairs::load(data_dir.clone()).map_err(unusable(&config))?);
    let startup = Startup {
        config,
        options,
        network,
        data_dir,
        repairs,
    };
    if let Some((defect, cause)) = startup.repairs.pending() {
        if defect == Defect::Wrong
            || startup
                .stored_members()
                .is_none_or(|members| members.voter_ids().count() > 2)
        {
            return startup
                .repair(&cause, OpenError::State(cause.clone()))
                .await;
        }
        startup.repairs.clear().map_err(unusable(&startup.config))?;
    }
    match assemble(&startup).await {
        Err(error) if is_damage(&error) => {
            let cause = error.to_string();
            startup.repairs.note(Defect::Unreadable, &cause);
            startup.repair(&cause, error).await
        }
        opened => opened,
    }
}

impl Startup {
    pub fn me(&self) -> LocalMember {
        let identity = self.data_dir.identity;
        LocalMember {
            cluster: identity.cluster_id,
            member: identity.member_id,
            incarnation: identity.incarnation,
        }
    }

    /// The members in the flushed state, if that can be read.
    pub fn stored_members(&self) -> Option<Membership> {
        let (applied, stored) =
            load_applied(&Engine::open_read_only(&self.data_dir.state()).ok()?).ok()?;
        applied.map(|_| stored.membership().clone())
    }

    /// Fails with `error` if there is no other member.
    async fn repair(&self, cause: &str, mut error: OpenError) -> Result<Store, OpenError> {
        let Some(order) = self.await_order(cause).await? else {
            if let OpenError::LogCorrupt { reason, .. }
            | OpenError::State(reason)
            | OpenError::Raft(reason) = &mut error
            {
                *reason = format!(
                    "{reason}. No other member can repair this one. {}",
                    self.options.advice()
                );
            }
            return Err(error);
        };
        let repairs = self.repairs.clone();
        let moved = spawn_blocking(move || repairs.move_aside(order.vote)).await;
        moved.map_err(|error| OpenError::Log(error.into()))??;
        let store = assemble(self).await?;
        let finished = tokio::select! {
            biased;
            why = store.ended() => Err(OpenError::Raft(why)),
            () = catch_up(&store, order.goal) => self.repairs.finish().map_err(unusable(&self.config)),
        };
        if let Err(error) = finished {
            store.shutdown().await;
            return Err(error);
        }
        tracing::info!(
            revision = store.revision(),
            "this member is repaired, and votes again"
        );
        Ok(store)
    }

    async fn await_order(&self, cause: &str) -> Result<Option<RepairOrder>, OpenError> {
        // The state does not say who the members are now if others have found it wrong.
        let is_wrong = self
            .repairs
            .pending()
            .is_some_and(|(defect, _)| defect == Defect::Wrong);
        let mut has_others = is_wrong
            .then_some(true)
            .or_else(|| Some(self.stored_members()?.nodes().count() > 1));
        if has_others == Some(false) || self.config.listen_peer_urls.is_empty() {
            return Ok(None);
        }
        tracing::warn!(
            cause,
            "this member's data is wrong: it neither serves nor votes until the leader has repaired it"
        );
        let listeners = listen(&self.config.listen_peer_urls, &*self.network).await?;
        let (runtime, timers) = (
            tokio::runtime::Handle::current(),
            Timers::new(&self.config, &self.options),
        );
        let peers = Arc::new(Peers::new(
            self.me(),
            self.network.clone(),
            runtime,
            timers,
            Metrics::default(),
        ));
        let report = Report {
            peer_urls: self.config.peer_urls.clone(),
            repairs: self.repairs.list(),
            ..Report::default()
        };
        let goes_on = |contact| {
            match contact {
                Contact::Nobody if has_others.is_none() && !self.data_dir.identity.joined => {
                    return false;
                }
                Contact::OldLeader => tracing::error!(
                    cause,
                    "the leader's version cannot repair this member: upgrade the leader, or remove this member and add it again"
                ),
                _ => tracing::error!(
                    cause,
                    if_they_are_lost = self.options.advice(),
                    "no leader with a healthy majority has reached this member to repair it: start the other members"
                ),
            }
            *has_others.insert(true)
        };
        tokio::select! {
            biased;
            order = await_leader(listeners, &peers, report, goes_on) => Ok(order),
            error = announce(self, &peers) => Err(error),
        }
    }
}

/// Returns once the member durably has `goal`, or a committed entry of a later term. Never returns if the member ends first.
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
    |source| OpenError::DataDir {
        path: config.data_dir.clone(),
        source,
    }
}

async fn open_data_dir(
    config: &Config,
    network: &Arc<dyn PeerNetwork>,
) -> Result<DataDir, OpenError> {
    let path = &config.data_dir;
    let new = if DataDir::has_identity(path) {
        None
    } else {
        Some(bootstrap::identity(config, network).await?)
    };
    let joined = matches!(config.bootstrap, Bootstrap::Existing { .. });
    DataDir::open_as(path, config.expected_cluster_id, move || {
        let (cluster, member) = new.expect("a directory without an identity was given one");
        let mut identity = Identity::new(cluster, member);
        identity.joined = joined;
        identity
    })
}
