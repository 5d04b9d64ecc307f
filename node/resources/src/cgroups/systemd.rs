//! Manages cgroups as slices through systemd's D-Bus API. systemd keeps their properties below `/run`, so they survive `daemon-reload` but
//! not a reboot.
//!
//! Each change uses a new connection, because a connection that stayed open would receive all of systemd's signals, and would break when
//! systemd is upgraded.
//!
//! Upstream: `vendor/github.com/opencontainers/cgroups/systemd`.

use std::fs;
use std::path::Path;
use std::time::Duration;

use zbus::Variant;

use super::CgroupError;
use super::limit::Limit;
use super::private_socket::{CallError, Manager, SOCKET};

/// The timeout of a call to systemd, which does not respond while it reloads.
const TIMEOUT: Duration = Duration::from_secs(25);
const UNIT_EXISTS: &str = "org.freedesktop.systemd1.UnitExists";
const NO_SUCH_UNIT: &str = "org.freedesktop.systemd1.NoSuchUnit";
/// The systemd drop-in folders for `kubepods.slice`, and for all slices below it.
const DROP_IN_FOLDERS: [&str; 2] = ["/run/systemd/system/kubepods.slice.d", "/run/systemd/system/kubepods-.slice.d"];

type Properties = Vec<(&'static str, Variant<'static>)>;

/// Returns whether systemd is process 1 of this machine or container. The presence of systemd's socket is not enough, because a container
/// may see its host's `/run`.
pub(super) fn is_running() -> bool {
    let init = fs::read_to_string("/proc/1/comm").unwrap_or_default();
    init.trim() == "systemd" && Path::new(SOCKET).exists()
}

/// Starts the slice if it is not active, and sets its limits.
pub(super) async fn apply(slice: &str, unified: bool, limits: &[Limit]) -> Result<(), CgroupError> {
    disable_default_dependencies()?;
    let change = async {
        let mut manager = Manager::connect().await?;
        let mut all = properties(unified, limits);
        all.push(("Description", "Kubernetes pods".into()));
        let auxiliary: Vec<(&str, Properties)> = Vec::new();
        let start = (slice, "replace", all, auxiliary);
        match manager.call("StartTransientUnit", &start).await {
            Err(error) if is(&error, UNIT_EXISTS) => {
                let until_reboot = true;
                let set = (slice, until_reboot, properties(unified, limits));
                manager.call("SetUnitProperties", &set).await?;
                manager.call("StartUnit", &(slice, "replace")).await
            }
            outcome => outcome,
        }
    };
    in_time(slice, change).await
}

/// Writes systemd drop-in files that set `DefaultDependencies=no` for the pods' slices. With the default dependencies, systemd would end
/// containers at a shutdown before their preStop hooks have run.
///
/// Setting the property when a slice is created as a transient unit does not work. systemd has already loaded the slice by then, and keeps
/// its conflict with `shutdown.target`.
fn disable_default_dependencies() -> Result<(), CgroupError> {
    const TEXT: &str = "# Written by Xebec.\n[Unit]\nDefaultDependencies=no\n";
    for folder in DROP_IN_FOLDERS {
        let path = Path::new(folder).join("xebec.conf");
        if !fs::read_to_string(&path).is_ok_and(|text| text == TEXT) {
            let written = fs::create_dir_all(folder).and_then(|()| fs::write(&path, TEXT));
            written.map_err(|source| CgroupError::File { path, source })?;
        }
    }
    Ok(())
}

/// Tells systemd to stop the slice, with everything that still runs in it.
pub(super) async fn stop(slice: &str) -> Result<(), CgroupError> {
    let change = async {
        let mut manager = Manager::connect().await?;
        match manager.call("StopUnit", &(slice, "replace")).await {
            Err(error) if is(&error, NO_SUCH_UNIT) => Ok(()),
            outcome => outcome,
        }
    };
    in_time(slice, change).await?;
    // Older versions make no transient unit of a slice that has a drop-in, and keep its properties here.
    let _ = fs::remove_dir_all(format!("/run/systemd/system.control/{slice}.d"));
    Ok(())
}

fn properties(unified: bool, limits: &[Limit]) -> Properties {
    // Without accounting, systemd leaves a slice out of a controller, and it has no statistics.
    let accounting: &[&'static str] = if unified {
        &["MemoryAccounting", "TasksAccounting", "IOAccounting"]
    } else {
        &["MemoryAccounting", "TasksAccounting", "BlockIOAccounting", "CPUAccounting"]
    };
    let accounting = accounting.iter().map(|name| (*name, Variant::Bool(true)));
    let limits = limits.iter().map(|limit| limit.property(unified));
    let limits = limits.map(|(name, value)| (name, Variant::U64(value)));
    accounting.chain(limits).collect()
}

fn is(error: &CallError, wanted: &str) -> bool {
    matches!(error, CallError::Rejected { name, .. } if name == wanted)
}

async fn in_time(slice: &str, change: impl Future<Output = Result<(), CallError>>) -> Result<(), CgroupError> {
    // Boxed: it would be part of every pod's worker.
    let outcome = tokio::time::timeout(TIMEOUT, Box::pin(change)).await;
    let outcome = outcome.unwrap_or_else(|late| Err(std::io::Error::from(late).into()));
    outcome.map_err(|source| CgroupError::Systemd { slice: slice.to_owned(), source })
}
