//! The task with which a master follows changes of the cluster's Kubernetes version and feature gates. The masters restart one after
//! another to apply such a change, and this task restarts its master when it is that master's turn. On the leader, it also finishes a
//! downgrade.
//!
//! All state is in the store, so a master may be killed at any point.

use std::time::Duration;

use control_plane::LivingMasters;
use features::Features;
use health::Check;
use jiff::Timestamp;
use raft_store::{KeyRange, Store, WatchRequest};
use tokio::time::{Instant, sleep};

use super::obstacles;
use super::rollout::View;
use crate::settings::{Current, KEY, Record, SettingsError, update};

/// The interval at which leadership and heartbeats are polled while a change of the Kubernetes version is in progress. It is also the retry
/// delay after a failed store call.
const POLL: Duration = Duration::from_secs(1);
/// How long a master waits for its turn to restart before its health check fails.
const SLOW_TURN: Duration = Duration::from_secs(120);

pub struct Follower {
    pub store: Store,
    pub name: String,
    /// The Kubernetes version and feature gates with which this master has started.
    pub running: Features,
    /// Whether this master's admission configuration has a `staticManifestsDir`.
    pub has_admission_manifests: bool,
    pub current: Current,
    pub living: LivingMasters,
    pub check: Check,
}

impl Follower {
    /// Writes this master's Kubernetes version and feature gates to the cluster's version record. In a new cluster, this creates the
    /// record. If the write fails, [`Self::restart_due`] retries it.
    pub async fn announce(&self) {
        let runs = self.update(|record| {
            record.rollout.runs(&self.name, self.running);
            record.rollout.set_manifests(&self.name, self.has_admission_manifests);
        });
        if let Err(error) = runs.await {
            tracing::warn!(%error, "failed to record this master's version of Kubernetes; retrying");
        }
    }

    /// Waits until this master must restart to apply the cluster's version and feature gates. Masters take turns to restart. Call this once
    /// the master is serving, which ends the turn that it took for its previous restart.
    pub async fn restart_due(&self) {
        while let Err(error) = self.follow().await {
            tracing::debug!(%error, "failed to follow the cluster's version of Kubernetes; retrying");
            let wanted = self.current.borrow().features();
            if wanted != self.running {
                let cause = format!("this master cannot change to Kubernetes {wanted}: {error}");
                self.check.fail(cause);
            }
            sleep(POLL).await;
        }
    }

    async fn follow(&self) -> Result<(), SettingsError> {
        let mut changes = self.store.watch(WatchRequest { range: KeyRange::single(KEY), ..WatchRequest::default() })?;
        let mut waits_since = None;
        loop {
            let (leads, view) = (self.store.leader().is_leader, self.view());
            // The other masters must see this one's heartbeat before the next one leaves. A leader that cannot reach its own address, as
            // behind NAT, does not count its own heartbeat.
            let has_heartbeat = self.living.borrow().contains_key(&self.name);
            let is_seen = has_heartbeat || leads || self.store.disk_status().is_low;
            let record = self.update(|record| {
                if is_seen {
                    self.take_turn(record, leads, &view);
                }
            });
            let record = record.await?;
            let is_outdated = record.settings.features() != self.running;
            let has_turn = record.rollout.restarting.as_ref() == Some(&self.name);
            if is_outdated && has_turn {
                let features = record.settings.features();
                tracing::info!("the cluster has Kubernetes {features} now: restarting");
                return Ok(());
            }
            waits_since = is_outdated.then(|| waits_since.unwrap_or_else(Instant::now));
            self.report(waits_since, record.awaited_by(&self.name, leads, &view));
            if leads && let Some(checked) = record.due_check(&view) {
                self.check_lowering(&record, &checked).await?;
            }
            let is_unfinished = is_outdated || !is_seen || record.rollout.lowering.is_some();
            tokio::select! {
                changed = changes.next() => drop(changed.map_err(|_| SettingsError::WatchEnded)?),
                () = sleep(POLL), if is_unfinished => {}
            }
        }
    }

    /// Updates this master's entry in the rollout of a Kubernetes version or feature gates, in which masters restart one at a time. It
    /// records that this master is serving again. If the master is outdated and does not have to wait for another master, it then marks
    /// this master as the one that restarts next.
    fn take_turn(&self, record: &mut Record, leads: bool, view: &View) {
        record.rollout.serves(&self.name, self.running);
        record.rollout.set_manifests(&self.name, self.has_admission_manifests);
        if !record.is_current(&self.name) && record.awaited_by(&self.name, leads, view).is_none() {
            record.rollout.restarting = Some(self.name.clone());
        }
    }

    fn report(&self, waits_since: Option<Instant>, awaited: Option<String>) {
        match awaited.filter(|_| waits_since.is_some_and(|since| since.elapsed() > SLOW_TURN)) {
            Some(master) => self.check.fail_with_fix(
                format_args!(
                    "this master still has Kubernetes {}, and restarts after the master {master}",
                    self.running
                ),
                format_args!("start {master} and read its log, or run `xebec member remove {master}`"),
            ),
            None => self.check.pass(),
        }
    }

    async fn check_lowering(&self, seen: &Record, checked: &[String]) -> Result<(), SettingsError> {
        let Some(from) = seen.lowered_from() else {
            return Ok(());
        };
        let found = obstacles::objects(&self.store, &seen.settings, from).await?;
        let view = self.view();
        self.update(|record| {
            // Otherwise the search is out of date, and is repeated.
            if record == seen {
                record.conclude_check(checked, &found, &view, Timestamp::now());
            }
        })
        .await?;
        if !found.is_empty() {
            tracing::warn!(
                objects = found.join("; "),
                "objects that the lower version of Kubernetes lacks were written while the masters restarted: raising the version again"
            );
        }
        Ok(())
    }

    fn view(&self) -> View {
        let members = super::members(&self.store);
        let mut living = members.clone();
        living.retain(|name| self.living.borrow().contains_key(name));
        View { members, living }
    }

    async fn update(&self, change: impl Fn(&mut Record)) -> Result<Record, SettingsError> {
        let current = self.current.borrow().clone();
        update(&self.store, &current, |record| {
            change(record);
            Ok(())
        })
        .await
    }
}
