//! Holds logind's delay inhibitor lock, watches for a shutdown, and releases the lock when the pods have stopped.
//!
//! A D-Bus signal only triggers a query to logind, since any user may send one. Without D-Bus or logind, the pods are stopped when the
//! agent's service is stopped.
//!
//! Upstream: `pkg/kubelet/nodeshutdown/systemd/inhibit_linux.go`.

use std::io;
use std::path::Path;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::select;
use health::Backoff;
use node_core::shutdown::Shutdown;
use tokio::time::sleep;
use zbus::connection::Builder;
use zbus::{Connection, Message, MessageStream, OwnedFd, OwnedVariant};

const NAME: &str = "org.freedesktop.login1";
const PATH: &str = "/org/freedesktop/login1";
const MANAGER: &str = "org.freedesktop.login1.Manager";
const PREPARE_FOR_SHUTDOWN: &str = "type='signal',sender='org.freedesktop.login1',\
    interface='org.freedesktop.login1.Manager',member='PrepareForShutdown'";
const NEW_OWNER: &str = "type='signal',sender='org.freedesktop.DBus',\
    member='NameOwnerChanged',arg0='org.freedesktop.login1',arg1=''";
/// The logind drop-in that raises the inhibitor delay. It sorts after Ubuntu's `unattended-upgrades-logind-maxdelay.conf`, and is below
/// `/run` so that nothing is left to uninstall.
const DROP_IN: &str = "/run/systemd/logind.conf.d/zz-xebec.conf";
const CALL_TIMEOUT: Duration = Duration::from_secs(25);
/// The initial backoff before reconnecting to D-Bus; `LAST_RETRY` is the maximum.
const FIRST_RETRY: Duration = Duration::from_secs(1);
const LAST_RETRY: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Bus(#[from] zbus::Error),
    #[error("cannot write {DROP_IN}: {0}")]
    DropIn(#[from] io::Error),
}

/// Holds logind's inhibitor lock and reacts to shutdowns. `delay` is how long logind must wait for the lock. Never returns.
pub(super) async fn run(shutdown: Shutdown, delay: Duration) {
    let mut inhibitor = Inhibitor {
        shutdown,
        delay,
        drop_in: Path::new(DROP_IN),
        lock: None,
        backoff: Backoff::new(FIRST_RETRY, LAST_RETRY),
    };
    loop {
        let connection = Builder::system().method_timeout(CALL_TIMEOUT).build();
        let ended = match connection.await {
            Ok(connection) => inhibitor.follow(&connection).await,
            Err(error) => Err(error),
        };
        if let Err(error) = ended
            && inhibitor.backoff.is_reset()
        {
            tracing::info!(%error, "cannot reach logind; at a shutdown, pods stop when the service does");
        }
        sleep(inhibitor.backoff.next_delay()).await;
    }
}

struct Inhibitor<'a> {
    shutdown: Shutdown,
    delay: Duration,
    drop_in: &'a Path,
    /// The logind inhibitor lock that delays a shutdown. It stays valid when logind or D-Bus restarts.
    lock: Option<OwnedFd>,
    backoff: Backoff,
}

impl Inhibitor<'_> {
    /// Follows logind's shutdown state until the D-Bus connection ends.
    async fn follow(&mut self, bus: &Connection) -> zbus::Result<()> {
        let prepares = MessageStream::for_match_rule(PREPARE_FOR_SHUTDOWN, bus, None).await?;
        let restarts = MessageStream::for_match_rule(NEW_OWNER, bus, None).await?;
        let mut signals = select(prepares, restarts);
        loop {
            let is_preparing = bool::try_from(property(bus, "PreparingForShutdown").await?)?;
            self.shutdown.set(is_preparing);
            if !self.shutdown.is_shutting_down() {
                self.lock = Some(inhibit(bus).await?);
                if let Err(error) = self.allow_delay(bus).await {
                    tracing::warn!(%error, "failed to raise logind's InhibitDelayMaxSec");
                }
            }
            self.backoff.reset();
            let (shutdown, lock) = (&self.shutdown, &mut self.lock);
            let release = async {
                shutdown.becomes(true).await;
                shutdown.pods_stopped().await;
                *lock = None;
                std::future::pending().await
            };
            let signal = tokio::select! {
                never = release => never,
                signal = signals.next() => signal,
            };
            if signal.transpose()?.is_none() {
                return Ok(());
            }
        }
    }

    /// Raises logind's maximum inhibitor delay, which is five seconds by default, to the time that the pods need to stop. If logind's delay
    /// is still too short, the shutdown continues, and Xebec's systemd service waits the rest of that time when it is stopped.
    async fn allow_delay(&self, bus: &Connection) -> Result<(), Error> {
        let allowed = property(bus, "InhibitDelayMaxUSec").await?;
        let allowed = u64::try_from(allowed)?;
        if Duration::from_micros(allowed) >= self.delay {
            return Ok(());
        }
        let seconds = self.delay.as_secs().saturating_add(1);
        let text = format!("# Written by Xebec.\n[Login]\nInhibitDelayMaxSec={seconds}\n");
        if let Some(folder) = self.drop_in.parent() {
            tokio::fs::create_dir_all(folder).await?;
        }
        tokio::fs::write(self.drop_in, text).await?;
        bus.call_method(
            Some("org.freedesktop.systemd1"),
            "/org/freedesktop/systemd1",
            Some("org.freedesktop.systemd1.Manager"),
            "KillUnit",
            &("systemd-logind.service", "main", libc::SIGHUP),
        )
        .await?;
        Ok(())
    }
}

async fn property(bus: &Connection, name: &str) -> zbus::Result<OwnedVariant> {
    let (interface, arguments) = (Some("org.freedesktop.DBus.Properties"), (MANAGER, name));
    let reply = bus.call_method(Some(NAME), PATH, interface, "Get", &arguments);
    let reply: Message = reply.await?;
    reply.body().deserialize()
}

async fn inhibit(bus: &Connection) -> zbus::Result<OwnedFd> {
    let arguments = ("shutdown", "xebec", "Pods get time to stop", "delay");
    let reply = bus.call_method(Some(NAME), PATH, Some(MANAGER), "Inhibit", &arguments);
    let reply: Message = reply.await?;
    reply.body().deserialize()
}

#[cfg(test)]
#[path = "logind_tests.rs"]
mod tests;
