//! The init process (PID 1) in the namespaces of a test cluster's node.

use std::ffi::OsString;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use health::Problem;
use nix::errno::Errno;
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::wait;
use nix::unistd::{Pid, sethostname};

use super::{ADDRESS, DATA, NAME, cgroups, mounts};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs as the init process of a test node. It reads a join token from standard input, and runs the agent until the agent exits or the
/// input is closed. When the container images are imported, it prints the machine's path of the agent's data directory, and a NUL. The
/// process must be single-threaded.
///
/// `problems` takes the agent's data directory, and returns the agent's failed checks.
pub fn init(directory: &Path, agent_flags: &[OsString], problems: impl AsyncFn(&Path) -> Vec<Problem>) -> Result<()> {
    ensure!(std::process::id() == 1, "only `xebec run --node` runs this command");
    let program = std::env::current_exe()?;
    isolate(directory).context("cannot create the node's namespaces")?;
    let mut token = String::new();
    if io::stdin().read_line(&mut token)? == 0 {
        return Ok(());
    }
    // Loop devices are told apart by the paths of their files, so no two nodes of a machine may have the same data directory.
    let data_dir = directory.join(DATA).canonicalize()?;
    let mut agent = Command::new(program);
    agent
        .arg("agent")
        .args(agent_flags)
        .args(["--node-name", NAME, "--node-ip", &ADDRESS.to_string(), "--data-dir"])
        .arg(&data_dir);
    let agent = agent
        .env("XEBEC_TOKEN", token.trim())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .spawn()
        .context("cannot start the agent")?;
    let agent = Pid::from_raw(agent.id().cast_signed());
    std::thread::spawn(move || {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        kill(agent, Signal::SIGKILL)
    });
    let reaper = std::thread::spawn(move || reap(agent));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let imported = runtime.block_on(async {
        while !reaper.is_finished() {
            if node::has_imported_archives(&data_dir.join("agent")) {
                io::stdout().write_all(&[directory.join(DATA).as_os_str().as_bytes(), b"\0"].concat())?;
                return Ok(io::stdout().flush()?);
            }
            if let Some(problem) = problems(&data_dir).await.iter().find(|problem| problem.check == "image-archives") {
                bail!("--image-archive: {}", problem.cause);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        anyhow::Ok(())
    });
    if imported.is_err() {
        let _ = kill(agent, Signal::SIGKILL);
    }
    let _ = reaper.join();
    // The kernel frees everything else with the namespaces, but not the loop devices of volumes.
    imported.and(runtime.block_on(node::halt(&data_dir)).context("cannot release the node's volumes"))
}

fn isolate(directory: &Path) -> Result<()> {
    let hierarchies = cgroups::hierarchies()?;
    for hierarchy in &hierarchies {
        cgroups::enter(&hierarchy.path, directory)
            .with_context(|| format!("cannot create a cgroup in {}", hierarchy.path.display()))?;
    }
    unshare(
        CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWUTS | CloneFlags::CLONE_NEWIPC | CloneFlags::CLONE_NEWCGROUP,
    )?;
    sethostname(NAME)?;
    mounts::isolate(directory, &hierarchies)
}

/// Reaps orphaned processes, as the init process of a test node. When the process `agent` ends, it kills all other processes in the PID
/// namespace.
fn reap(agent: Pid) {
    loop {
        match wait() {
            Err(Errno::ECHILD) => return,
            Ok(status) if status.pid() == Some(agent) => {
                // For PID 1 of a namespace, -1 means the other processes in it. There may be none.
                let _ = kill(Pid::from_raw(-1), Signal::SIGKILL);
            }
            _ => {}
        }
    }
}
