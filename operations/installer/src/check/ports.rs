//! The ports that a role listens on, and whether they are free.

use std::io::ErrorKind;
use std::net::TcpListener;

use machine::service::Service;
use node::PreflightFailure;

use super::{Listener, Options};

pub fn check(options: &Options) -> Vec<PreflightFailure> {
    // A node that becomes a master gives its ports up.
    let services = Service::configured().chain([options.role.service]);
    let own_processes = Vec::from_iter(services.filter_map(|service| service.init().pid()));
    let lack = |&(flag, address, port): &Listener| {
        let error = TcpListener::bind((address, port)).err()?;
        let fix = match error.kind() {
            ErrorKind::AddrInUse if own_processes.iter().any(|pid| holds(*pid, port)) => return None,
            ErrorKind::AddrNotAvailable => "use an address that `ip address` shows".to_owned(),
            _ => format!("stop what `ss -ltnp sport = {port}` shows, or add --{flag} PORT"),
        };
        Some(
            PreflightFailure::fatal(format!("cannot listen on {address}:{port}: {}", error.kind()), fix)
                .caused_by(&error),
        )
    };
    let mut found: Vec<_> = options.listeners.iter().filter_map(lack).collect();
    let taken = options.optional_listeners.iter().filter_map(lack);
    found.extend(taken.map(|failure| PreflightFailure::warning(failure.what, failure.fix)));
    found.extend(shared(&options.listeners));
    found
}

/// Returns a failure for each listener whose port is already taken by an earlier listener in `listeners`.
fn shared(listeners: &[Listener]) -> impl Iterator<Item = PreflightFailure> {
    let numbered = listeners.iter().enumerate();
    numbered.filter_map(move |(at, &(flag, address, port))| {
        let (other, ..) = listeners[..at].iter().find(|(_, theirs, taken)| {
            *taken == port && (*theirs == address || theirs.is_unspecified() || address.is_unspecified())
        })?;
        Some(PreflightFailure::fatal(
            format!("--{other} and --{flag} are both {port}"),
            "give one of them another port",
        ))
    })
}

/// Returns whether the process `pid` has a TCP socket on this local port. Also returns true if the current user may not list the process's
/// open files.
fn holds(pid: u32, port: u16) -> bool {
    let files = match std::fs::read_dir(format!("/proc/{pid}/fd")) {
        Ok(files) => files.flatten(),
        Err(error) => return error.kind() == ErrorKind::PermissionDenied,
    };
    let files: Vec<_> = files.filter_map(|file| file.path().read_link().ok()).collect();
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(|table| std::fs::read_to_string(table).unwrap_or_default());
    tables.concat().lines().any(|line| {
        let fields: Vec<_> = line.split_whitespace().collect();
        fields.get(9).is_some_and(|inode| {
            fields[1].ends_with(&format!(":{port:04X}")) && files.contains(&format!("socket:[{inode}]").into())
        })
    })
}
