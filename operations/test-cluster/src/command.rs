//! Runs the user's command for `xebec run`: sets its environment, forwards signals to it, and returns its exit status.

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result};
use futures::future::select_all;
use nix::libc;
use nix::sys::prctl;
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getpgid, getpgrp};
use tokio::process::Command;
use tokio::signal::unix::{self, SignalKind};

/// The environment variable that holds the data directory of the test cluster's real node, and is empty if there is none. Only `xebec ctr`
/// and `xebec crictl` read it.
pub const NODE_VARIABLE: &str = "XEBEC_TEST_NODE";

const FORWARDED: [Signal; 4] = [Signal::SIGTERM, Signal::SIGHUP, Signal::SIGINT, Signal::SIGQUIT];
/// The prefixes of the environment variables that point to other clusters. Clients prefer such a cluster to that of `KUBECONFIG`, and in CI
/// it is often a real one.
const OF_OTHER_CLUSTERS: [&str; 7] = [
    "KUBERNETES_SERVICE_",
    "KUBERNETES_MASTER",
    "HELM_KUBE",
    "K8S_AUTH_",
    "KUBE_CONFIG_PATH",
    "KUBE_HOST",
    "XEBEC_TOKEN",
];

/// Listeners for the signals that would otherwise kill this process before it has removed its temporary test cluster.
pub struct Signals(Vec<Listener>);

struct Listener {
    signal: Signal,
    stream: unix::Signal,
    /// Whether a process has sent the signal since it was last received. Otherwise it came from the kernel.
    was_sent: Arc<AtomicBool>,
}

/// A signal that has arrived.
pub struct Received {
    pub signal: Signal,
    /// Whether a key of the terminal, such as Ctrl-C, has caused it.
    is_typed: bool,
}

impl Signals {
    pub fn install() -> io::Result<Self> {
        let mut all = Vec::new();
        for signal in FORWARDED {
            // A handler would undo `nohup`, for the command too.
            if signal != Signal::SIGHUP || !is_ignored(signal) {
                // Handlers run in this order, so the flag is set before the stream wakes up.
                let was_sent = flag_when_sent(signal)?;
                all.push(Listener { signal, stream: unix::signal(SignalKind::from_raw(signal as i32))?, was_sent });
            }
        }
        Ok(Self(all))
    }

    pub async fn next(&mut self) -> Received {
        let receipts = self.0.iter_mut().map(|listener| Box::pin(listener.stream.recv()));
        let index = select_all(receipts).await.1;
        let Listener { signal, was_sent, .. } = &self.0[index];
        // The kernel's SIGHUP is no key, and may reach only the leader of the session.
        let has_key = matches!(signal, Signal::SIGINT | Signal::SIGQUIT);
        Received { signal: *signal, is_typed: has_key && !was_sent.swap(false, Ordering::SeqCst) }
    }
}

/// Returns a flag that is set whenever a process sends `signal` to this one.
#[expect(unsafe_code, reason = "only a signal handler learns where a signal comes from")]
fn flag_when_sent(signal: Signal) -> io::Result<Arc<AtomicBool>> {
    let flag = Arc::new(AtomicBool::new(false));
    let was_sent = flag.clone();
    let handler = move |info: &libc::siginfo_t| {
        was_sent.fetch_or(info.si_code != libc::SI_KERNEL, Ordering::SeqCst);
    };
    // SAFETY: the handler makes one atomic write, and neither allocates, locks nor panics.
    unsafe { signal_hook_registry::register_sigaction(signal as i32, handler) }?;
    Ok(flag)
}

fn is_ignored(signal: Signal) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    status
        .lines()
        .find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok())
        .is_some_and(|mask| mask & (1 << (signal as i32 - 1)) != 0)
}

/// The exit status that a shell shows for a process that a signal has ended.
pub fn status_of_signal(number: i32) -> u8 {
    (128 + number) as u8
}

/// Runs the command to its end, and returns its exit status as a shell would. `node` is the data directory of the real node. It
/// must be called on the main thread.
pub async fn run(line: &[OsString], kubeconfig: &Path, node: Option<&Path>, signals: &mut Signals) -> Result<u8> {
    let (program, arguments) = line.split_first().context("no command was given")?;
    let mut command = Command::new(program);
    remove_variables(&mut command, &OF_OTHER_CLUSTERS);
    // kubectl keeps a cache for each port, and would never remove it.
    command.args(arguments).env("KUBECONFIG", kubeconfig).env("KUBECACHEDIR", kubeconfig.with_file_name("cache"));
    command.env(NODE_VARIABLE, node.unwrap_or(Path::new("")));
    end_with_this_thread(&mut command);
    let mut child = match command.spawn() {
        Ok(child) => child,
        Err(error) => {
            eprintln!("error: cannot run {}: {error}", program.display());
            return Ok(if error.kind() == ErrorKind::NotFound { 127 } else { 126 });
        }
    };
    let pid = Pid::from_raw(child.id().context("the command has no process id")?.cast_signed());
    let status = loop {
        tokio::select! {
            status = child.wait() => break status?,
            Received { signal, is_typed } = signals.next() => {
                // A terminal signals its whole foreground group, and many test runners skip their clean-up on a second Ctrl-C.
                let has_it = is_typed && getpgid(Some(pid)) == Ok(getpgrp());
                if !has_it {
                    // It fails for a command that has changed its user, which then runs on.
                    let _ = kill(pid, signal);
                }
            }
        }
    };
    Ok(status.signal().map_or(status.code().unwrap_or(1) as u8, status_of_signal))
}

pub(crate) fn remove_variables(command: &mut Command, prefixes: &[&str]) {
    for (name, _) in std::env::vars_os() {
        if prefixes.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
}

#[expect(unsafe_code, reason = "only the child itself can ask for that signal")]
fn end_with_this_thread(command: &mut Command) {
    // SAFETY: between fork and exec the closure makes one system call, and neither allocates nor locks.
    unsafe {
        command.pre_exec(|| Ok(prctl::set_pdeathsig(Signal::SIGTERM)?));
    }
}
