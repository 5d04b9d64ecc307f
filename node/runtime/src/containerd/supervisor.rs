//! Keeps one containerd running. It attaches to a running containerd or starts one, and restarts it when it has exited, hangs or is
//! outdated.
//!
//! This module must not depend on what containerd is used for.

use std::convert::Infallible;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use health::Backoff;
use node_io::Process;
use tokio::time::{Instant, sleep, timeout};

use super::api::Api;
use super::config::{Plugins, render};
use super::desired::Desired;
use super::fingerprint::Fingerprint;
use super::{
    Containerd, ContainerdError, default_socket, leaked_shims, log_file, process, recovery, snapshotter, state_dir,
    write_if_changed,
};
use crate::cri::{Cri, Hold};

/// The delay before the first restart of containerd. Each further delay is twice as long.
const FIRST_DELAY: Duration = Duration::from_millis(200);
/// The longest delay before a restart of containerd.
const MAX_DELAY: Duration = Duration::from_secs(5);
/// The uptime after which containerd's restart backoff is reset.
const STABLE_AFTER: Duration = Duration::from_secs(30);
/// How often containerd is probed, and its disk is checked.
pub(crate) const PROBE_PERIOD: Duration = Duration::from_secs(2);
/// How often the agent checks whether containerd's binaries or the operator's configuration files have changed, in which case containerd
/// must be restarted. This interval applies as long as no change has been seen.
const UPDATE_PERIOD: Duration = Duration::from_secs(7);
/// The timeout of a probe of containerd.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a containerd that is starting is probed.
const STARTING_PERIOD: Duration = Duration::from_millis(100);
/// The timeout for a repair of containerd, in which it is started without its CRI plugin and containers with duplicate names are removed.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(120);

/// The reason why a running containerd must be restarted.
enum Restart {
    /// containerd is outdated; the text names the parts that have changed.
    Outdated(String),
    /// containerd is restarted because it could not load all its containers.
    Reload,
    Hung,
}

/// Returns how long containerd may fail its probes before it is killed. The timeout is longest if containerd has not responded yet, because
/// it loads every container at startup, which may be slow.
fn hang_timeout(has_responded: bool, is_stopped: bool) -> Duration {
    Duration::from_secs(match (is_stopped, has_responded) {
        (true, _) => 15,
        (false, true) => 30,
        (false, false) => 600,
    })
}

impl Containerd {
    /// Keeps containerd running, and restarts it when necessary. Never returns; containerd keeps running when the future is dropped.
    pub async fn run(&self) {
        let (mut backoff, mut is_reload) = (Backoff::new(FIRST_DELAY, MAX_DELAY), false);
        loop {
            let began = Instant::now();
            let outcome = self.run_once(is_reload).await;
            is_reload = matches!(outcome, Ok(Restart::Reload));
            if began.elapsed() >= STABLE_AFTER {
                backoff.reset();
            }
            if let Err(error) = outcome {
                self.check.fail_with_fix(&error, error.fix(&self.paths.log));
                if recovery::is_name_conflict(&error.to_string())
                    && let Err(error) = self.remove_duplicates().await
                {
                    tracing::warn!(%error, "failed to remove duplicate containers");
                }
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Supervises one containerd process until it exits or must be restarted. `is_reload` says whether containerd was just restarted
    /// because it had not loaded all its containers.
    async fn run_once(&self, is_reload: bool) -> Result<Restart, ContainerdError> {
        self.cri.gate().hold(Hold::Containers);
        self.has_responded.store(false, Relaxed);
        let (process, running, last_drop_in) = match self.attach().await {
            Some(process) => {
                let running = Fingerprint::of_process(process.pid());
                (process, running, None)
            }
            None => {
                let started = self.spawn(Plugins::WithCri);
                let end_search = |e: &ContainerdError| self.search.lock().failed(None, e.to_string());
                let (process, desired) = started.inspect_err(end_search)?;
                (process, desired.fingerprint, desired.last_drop_in)
            }
        };
        let restart = tokio::select! {
            biased;
            () = process.ended() => Err(ContainerdError::Exited(log_file::fatal_error(&self.paths.log))),
            changes = self.until_outdated(&running) => Ok(Restart::Outdated(changes)),
            () = self.until_hung(&process) => Ok(Restart::Hung),
            () = self.until_reload(is_reload) => Ok(Restart::Reload),
            never = self.maintain_disk() => match never {},
        };
        self.cri.gate().hold(Hold::Containers);
        if let Err(ContainerdError::Exited(error)) = &restart
            && !self.has_responded.load(Relaxed)
        {
            let error = error.clone().unwrap_or_else(|| "it exited".into());
            let has_other_cause = self.reserve.disk_is_full() || recovery::is_name_conflict(&error);
            let suspect = last_drop_in.as_ref().filter(|_| !has_other_cause);
            self.search.lock().failed(suspect, error);
        }
        let (restart, pid) = (restart?, process.pid());
        match &restart {
            Restart::Outdated(changed) => tracing::info!(pid, changed, "replacing containerd"),
            Restart::Reload => tracing::warn!(pid, "restarting containerd to load all containers"),
            Restart::Hung => {
                tracing::warn!(pid, "killing containerd: it does not respond");
                process.signal(rustix::process::Signal::KILL);
            }
        }
        process.terminate().await;
        Ok(restart)
    }

    /// Returns the running containerd of an earlier run of the agent, if there is one.
    async fn attach(&self) -> Option<Process> {
        if let Some(process) = Process::attached(&self.paths.socket).await {
            tracing::info!(pid = process.pid(), "attached to the running containerd");
            return Some(process);
        }
        // One that does not listen still locks the database, and the next would wait for it for ever.
        for process in process::started_with(&self.paths.config) {
            tracing::warn!(pid = process.pid(), "stopping a containerd that has no socket");
            process.terminate().await;
        }
        None
    }

    pub(super) fn spawn(&self, plugins: Plugins) -> Result<(Process, Desired), ContainerdError> {
        let (paths, mut desired) = (&self.paths, self.desired()?);
        if self.reserve.disk_is_full() {
            self.reserve.release_piece();
        }
        for dir in [&paths.root, &paths.cni_conf_dir] {
            std::fs::create_dir_all(dir).map_err(ContainerdError::file("cannot create", dir))?;
        }
        let text = render(&desired.config, &state_dir::prepare(paths)?, plugins);
        match write_if_changed(&paths.config, &text) {
            Ok(()) if plugins == Plugins::WithCri => {}
            Err(error) if !paths.config.metadata().is_ok_and(|old| old.len() > 0) => {
                return Err(ContainerdError::file("cannot write", &paths.config)(error));
            }
            // On a full disk the former configuration does, until there is space.
            _ => desired.fingerprint = Fingerprint::default(),
        }
        let process = process::spawn(paths, &desired.facts, &desired.fingerprint)?;
        tracing::info!(pid = process.pid(), socket = %paths.socket.display(), "started containerd");
        Ok((process, desired))
    }

    /// Probes containerd repeatedly, and reports each result to its health check. Returns once containerd has not responded for too long.
    async fn until_hung(&self, process: &Process) {
        let (mut has_responded, mut silent_since) = (false, None);
        loop {
            // A new connection each time: an open one outlives a socket that was removed.
            let cri = Cri::new(&self.paths.socket.to_string_lossy());
            let cause = match timeout(PROBE_TIMEOUT, cri.version()).await {
                Ok(Ok(_)) => {
                    if !self.has_responded.swap(true, Relaxed) {
                        self.search.lock().started();
                    }
                    (has_responded, silent_since) = (true, None);
                    self.check.pass();
                    sleep(PROBE_PERIOD).await;
                    continue;
                }
                Ok(Err(_)) if !has_responded => "containerd is starting".to_owned(),
                Ok(Err(status)) => format!("containerd does not respond: {}", status.message()),
                Err(_) => format!("containerd does not respond within {PROBE_TIMEOUT:?}"),
            };
            let silent = silent_since.get_or_insert_with(Instant::now).elapsed();
            if has_responded || silent >= PROBE_PERIOD {
                let log = self.paths.log.display();
                let fix = format!("wait: the agent restarts one that hangs; its log is {log}");
                self.check.fail_with_fix(cause, fix);
            }
            if silent >= hang_timeout(has_responded, process.is_stopped()) {
                return;
            }
            sleep(STARTING_PERIOD).await;
        }
    }

    /// Waits until a new containerd should and can replace the running one, and returns what has changed.
    async fn until_outdated(&self, running: &Fingerprint) -> String {
        // While a package is being installed its files change one after the other: they must stay the same for one period.
        let mut last = None;
        loop {
            let has_responded = self.has_responded.load(Relaxed);
            match self.changes(running, &mut last, has_responded).await {
                Ok(Some(changes)) => {
                    self.update_check.pass();
                    return changes;
                }
                outcome => self.update_check.record(&outcome),
            }
            let is_at_rest = has_responded && last.as_ref() == Some(running);
            sleep(if is_at_rest { UPDATE_PERIOD } else { PROBE_PERIOD }).await;
        }
    }

    async fn changes(
        &self,
        running: &Fingerprint,
        last: &mut Option<Fingerprint>,
        has_responded: bool,
    ) -> Result<Option<String>, ContainerdError> {
        let Desired { facts, fingerprint: desired, handlers, .. } = self.desired()?;
        let is_settled = last.replace(desired.clone()).is_none_or(|l| l == desired);
        let changes = desired.changes_since(running).join(", ");
        if changes.is_empty() && has_responded {
            default_socket::link(&self.paths.socket);
            // Without the flag, the snapshotter is recorded already, or only a guess.
            if let Some(named) = &self.options.runtime.snapshotter {
                snapshotter::record(&self.paths.root, named);
            }
            let publish = |known: &mut Option<_>| known.replace(handlers.clone()) != Some(handlers);
            self.handlers.send_if_modified(publish);
        }
        if changes.is_empty() || !is_settled {
            return Ok(None);
        }
        if self.reserve.disk_is_full() {
            return Err(ContainerdError::NoRoomToRestart);
        }
        process::try_program(&facts.containerd).await?;
        Ok(Some(changes))
    }

    /// Waits until CRI lists all existing containers, and then allows containers to be created.
    ///
    /// The function returns only if containerd must be restarted to load containers that CRI does not list. `is_reload` says that
    /// containerd was already restarted for this reason. In that case the unlisted containers are removed instead.
    async fn until_reload(&self, is_reload: bool) {
        let mut was_unlisted = false;
        loop {
            let Ok(unlisted) = recovery::unlisted(&self.cri).await else {
                sleep(STARTING_PERIOD).await;
                continue;
            };
            if unlisted.is_empty() {
                break;
            }
            // The first time it may be a creation that an earlier agent began.
            if std::mem::replace(&mut was_unlisted, true) {
                if self.reserve.disk_is_full() {
                    let cause = "containerd could not load all containers: the disk is full";
                    self.load_check.fail(cause);
                } else if !is_reload {
                    return;
                } else {
                    if let Err(error) = recovery::remove(&self.paths.socket, &unlisted).await {
                        tracing::warn!(%error, "failed to remove a container");
                    }
                    break;
                }
            }
            sleep(PROBE_PERIOD).await;
        }
        while leaked_shims::end_forgotten(&self.cri).await.is_err() {
            sleep(STARTING_PERIOD).await;
        }
        self.load_check.pass();
        self.cri.gate().release(Hold::Containers);
        std::future::pending().await
    }

    /// Periodically rotates containerd's log and refills the disk space that is reserved for containerd. While the disk is full, it instead
    /// frees a part of that reserve whenever a container has exited and containerd has not reported the exit. Never returns.
    async fn maintain_disk(&self) -> Infallible {
        loop {
            if !self.reserve.disk_is_full() {
                let (reserve, log) = (self.reserve.clone(), self.paths.log.clone());
                let tend = move || log_file::rotate(&log).and(reserve.fill());
                if let Ok(Err(error)) = tokio::task::spawn_blocking(tend).await {
                    tracing::debug!(%error, "failed to rotate containerd's log or fill its reserve");
                }
            } else if let Ok(true) = recovery::has_unreported_exit(&self.cri).await {
                self.reserve.release_piece();
            }
            sleep(PROBE_PERIOD).await;
        }
    }

    /// Starts containerd without its CRI plugin, which refuses to start while container names conflict, and removes the containers with
    /// duplicate names.
    async fn remove_duplicates(&self) -> Result<(), ContainerdError> {
        let (process, _) = self.spawn(Plugins::WithoutCri)?;
        let repair = async {
            let containers = loop {
                match Api::new(&self.cri).containers().await {
                    Ok(containers) => break containers,
                    Err(_) => sleep(STARTING_PERIOD).await,
                }
            };
            recovery::remove(&self.paths.socket, &recovery::duplicates(containers)).await
        };
        let outcome = tokio::select! {
            outcome = timeout(REPAIR_TIMEOUT, repair) => outcome.unwrap_or(Ok(())),
            () = process.ended() => Err(ContainerdError::Exited(log_file::fatal_error(&self.paths.log))),
        };
        process.terminate().await;
        outcome
    }
}
