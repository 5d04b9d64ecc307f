//! Slices through systemd's D-Bus API. systemd keeps their properties below `/run`, so they outlast `daemon-reload` but no reboot.
//!
//! It uses systemd's private socket, which needs no D-Bus daemon. A connection serves one change: systemd sends every signal to
//! every client of that socket, and closes it when it is upgraded.
//!
//! Upstream: `vendor/github.com/opencontainers/cgroups/systemd`.

use std::path::Path;
use std::time::Duration;

use zbus::connection::Builder;
use zbus::{Connection, DynamicType, Variant};

use super::CgroupError;
use super::limit::Limit;

const SOCKET: &str = "/run/systemd/private";
/// systemd does not respond while it reloads.
const TIMEOUT: Duration = Duration::from_secs(25);
const UNIT_EXISTS: &str = "org.freedesktop.systemd1.UnitExists";
const NO_SUCH_UNIT: &str = "org.freedesktop.systemd1.NoSuchUnit";

type Properties = Vec<(&'static str, Variant<'static>)>;

/// Whether systemd is this machine's or container's process 1. A container may see its host's `/run`.
pub(super) fn is_running() -> bool {
    let init = std::fs::read_to_string("/proc/1/comm").unwrap_or_default();
    init.trim() == "systemd" && Path::new(SOCKET).exists()
}

/// Starts the slice if it is not active, and sets its limits.
pub(super) async fn apply(slice: &str, unified: bool, limits: &[Limit]) -> Result<(), CgroupError> {
    let change = async {
        let manager = connect().await?;
        let mut all = properties(unified, limits);
        all.push(("Description", "Kubernetes pods".into()));
        // With them, systemd would end containers at a shutdown before their preStop hooks have run.
        all.push(("DefaultDependencies", false.into()));
        let auxiliary: Vec<(&str, Properties)> = Vec::new();
        let start = (slice, "replace", all, auxiliary);
        match call(&manager, "StartTransientUnit", &start).await {
            Err(error) if is(&error, UNIT_EXISTS) => {
                let until_reboot = true;
                let set = (slice, until_reboot, properties(unified, limits));
                call(&manager, "SetUnitProperties", &set).await?;
                call(&manager, "StartUnit", &(slice, "replace")).await
            }
            outcome => outcome,
        }
    };
    in_time(slice, change).await
}

/// Has the slice stopped, with all that still runs in it.
pub(super) async fn stop(slice: &str) -> Result<(), CgroupError> {
    let change = async {
        match call(&connect().await?, "StopUnit", &(slice, "replace")).await {
            Err(error) if is(&error, NO_SUCH_UNIT) => Ok(()),
            outcome => outcome,
        }
    };
    in_time(slice, change).await
}

fn properties(unified: bool, limits: &[Limit]) -> Properties {
    // Without accounting, systemd leaves a slice out of a controller, and it has no statistics.
    let accounting: &[&'static str] = match unified {
        true => &["MemoryAccounting", "TasksAccounting", "IOAccounting"],
        false => &[
            "MemoryAccounting",
            "TasksAccounting",
            "BlockIOAccounting",
            "CPUAccounting",
        ],
    };
    let accounting = accounting.iter().map(|name| (*name, Variant::Bool(true)));
    let limits = limits.iter().map(|limit| limit.property(unified));
    let limits = limits.map(|(name, value)| (name, Variant::U64(value)));
    accounting.chain(limits).collect()
}

async fn connect() -> zbus::Result<Connection> {
    let stream = tokio::net::UnixStream::connect(SOCKET).await?.into_std()?;
    Builder::unix_stream(stream).p2p().build().await
}

async fn call(
    manager: &Connection,
    method: &'static str,
    arguments: &(impl serde::Serialize + DynamicType),
) -> zbus::Result<()> {
    let (destination, path) = ("org.freedesktop.systemd1", "/org/freedesktop/systemd1");
    let interface = "org.freedesktop.systemd1.Manager";
    let reply = manager.call_method(Some(destination), path, Some(interface), method, arguments);
    reply.await.map(drop)
}

fn is(error: &zbus::Error, wanted: &str) -> bool {
    matches!(error, zbus::Error::MethodError(name, ..) if name.as_str() == wanted)
}

async fn in_time(
    slice: &str,
    change: impl Future<Output = zbus::Result<()>>,
) -> Result<(), CgroupError> {
    // Boxed: it would be part of every pod's worker.
    let outcome = tokio::time::timeout(TIMEOUT, Box::pin(change)).await;
    let outcome = outcome.unwrap_or_else(|late| Err(std::io::Error::from(late).into()));
    outcome.map_err(|source| CgroupError::Systemd {
        slice: slice.to_owned(),
        source: Box::new(source),
    })
}
