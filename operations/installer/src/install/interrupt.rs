//! Lets an installation outlive its terminal, so that it can be undone after Ctrl-C, or when a new setting has cut the SSH session.

use std::fmt::Display;
use std::io::Write;

use anyhow::Result;
use machine::process::StopSignals;
use tokio::signal::unix::{SignalKind, signal};

/// Returns a future that completes at SIGINT, SIGTERM or SIGHUP. From now on, none of them ends the process.
pub fn watch() -> Result<impl Future<Output = ()>> {
    let mut stop = StopSignals::install()?;
    let mut hangup = (!ignores_hangup()).then(|| signal(SignalKind::hangup())).transpose()?;
    Ok(async move {
        tokio::select! {
            () = stop.received() => {}
            Some(()) = async { hangup.as_mut()?.recv().await } => {}
        }
    })
}

/// Returns whether the command runs under `nohup`.
fn ignores_hangup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).is_some_and(|mask| mask & 1 != 0)
}

/// Prints a line. Unlike `println!`, it does not panic if nobody reads it.
pub fn say(line: impl Display) {
    let _ = writeln!(std::io::stdout(), "{line}");
}
