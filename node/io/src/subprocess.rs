//! Manages subprocesses that run this binary and outlive the agent. A restarted agent finds them by their command line, which works even if
//! the disk is full.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::{Pid, Signal};
use tokio::process::Command;

use crate::{Process, processes, same_file};

/// The flag that identifies the agent to which a subprocess belongs.
const AGENT_DIR: &str = "--agent-dir=";
/// How long to wait for the end of a killed process, which does nothing more even if it is slow to go.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

/// Builds a command that runs a subcommand of the currently running binary, even if the binary's file has since been replaced. `name`
/// becomes `argv[0]`.
pub fn command(name: &str, subcommand: &str, agent_dir: &Path) -> io::Result<Command> {
    let mut owner = OsString::from(AGENT_DIR);
    owner.push(agent_dir.canonicalize()?);
    let mut command = Command::new("/proc/self/exe");
    command
        .arg0(name)
        .arg(subcommand)
        .arg(owner)
        .env_clear()
        .envs(std::env::vars_os().filter(|(name, _)| name == "LD_LIBRARY_PATH" || name == "XEBEC_PANIC_LOG"))
        .current_dir("/")
        // Ctrl-C in the agent's terminal does not reach it.
        .process_group(0);
    Ok(command)
}

/// Returns the running processes called `name` that belong to the agent whose directory is `agent_dir`.
pub fn find(name: &str, agent_dir: &Path) -> Vec<Process> {
    let one = |(pid, directory): (Pid, PathBuf)| {
        let line = std::fs::read(directory.join("cmdline")).ok()?;
        let mut words = line.split(|byte| *byte == 0);
        words.next().filter(|word| *word == name.as_bytes())?;
        let named = words.find_map(|word| word.strip_prefix(AGENT_DIR.as_bytes()))?;
        let named = Path::new(OsStr::from_bytes(named)).strip_prefix("/").ok()?;
        // Seen from the process's own root: in a container the same path is another folder.
        let is_ours = same_file(&directory.join("root").join(named), agent_dir);
        is_ours.then(|| Process::of(pid).ok())?
    };
    processes().filter_map(one).collect()
}

/// Kills the processes that [`find`] returns.
pub async fn kill(name: &str, agent_dir: &Path) {
    kill_all(find(name, agent_dir)).await;
}

/// Kills the processes, and waits briefly for the end of each.
pub async fn kill_all(found: Vec<Process>) {
    for process in found {
        process.signal(Signal::KILL);
        let _ = tokio::time::timeout(KILL_TIMEOUT, process.ended()).await;
    }
}
