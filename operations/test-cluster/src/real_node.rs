//! A node agent in namespaces of its own, which leaves the machine's network, mounts and cgroups alone (ADR 0116).
//!
//! | Process | Job |
//! |---|---|
//! | `xebec run` | creates the network namespace, and serves the API inside it too |
//! | the supervisor | owns the node's directory and cgroups, and removes them when init has ended |
//! | init | is PID 1 of the namespaces; it runs `xebec agent` until its standard input is closed |
//!
//! That input is a pipe from `xebec run`, so the node is removed however that process ends.

pub(crate) mod cgroups;
mod init;
mod mounts;
mod network;

use std::ffi::OsString;
use std::net::TcpListener;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context, Error, Result, anyhow, ensure};
use nix::sched::{CloneFlags, unshare};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, Command};

use crate::command::remove_variables;
use crate::temp_dir::TempDir;

pub use init::init;
pub use network::{ADDRESS, SLIRP};

/// The Node name and host name of a test cluster's real node.
pub const NAME: &str = "xebec";
/// The hidden subcommand that runs [`supervise`], or with `--init` runs [`init()`].
pub const COMMAND: &str = "test-node";
/// The agent's data directory, in the node's temporary directory.
const DATA: &str = "data";
/// The flags that set the test node's thresholds for eviction and image garbage collection. The default thresholds require a percentage of
/// the disk to be free, which is seldom the case on a developer's machine.
const DISK_FLAGS: [&str; 2] = [
    "--eviction-hard=memory.available<100Mi,nodefs.available<256Mi,imagefs.available<256Mi",
    "--image-gc-high-threshold=100",
];

pub struct RealNode {
    supervisor: Child,
    input: ChildStdin,
    slirp: Option<Child>,
}

impl RealNode {
    /// Creates the node, whose agent waits until [`Self::join`] is called. Also returns the listener on which the API must be served for
    /// the node.
    ///
    /// If `slirp` gives the path of the slirp program, the node can reach the host machine's networks.
    pub async fn create(
        api_port: u16,
        images: &[PathBuf],
        agent_flags: &[OsString],
        slirp: Option<PathBuf>,
    ) -> Result<(Self, TcpListener)> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg(COMMAND);
        for image in images {
            ensure!(
                image.is_file(),
                "--image-archive: {} is not a file; `docker save` and `podman save` write one",
                image.display()
            );
            command.arg("--image-archive").arg(image);
        }
        command.args(["--", "--server", &format!("https://{ADDRESS}:{api_port}")]).args(DISK_FLAGS).args(agent_flags);
        remove_variables(&mut command, &["K3S_", "NOTIFY_SOCKET"]);
        // In a group of its own, Ctrl-C does not reach it.
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
        let (mut supervisor, listener) = network::spawn_in_namespace(&mut command, api_port, slirp.is_none())?;
        let input = supervisor.stdin.take().context("the node has no input")?;
        let slirp = match slirp.zip(supervisor.id()) {
            Some((program, pid)) => Some(network::connect(&program, pid).await?),
            None => None,
        };
        Ok((Self { supervisor, input, slirp }, listener))
    }

    /// Starts the test node's agent with the join token `token`, and waits until the node has imported its container images. Returns
    /// the agent's data directory.
    pub async fn join(&mut self, token: &str) -> Result<PathBuf> {
        let output = self.supervisor.stdout.take().context("the node has joined already")?;
        let sent = self.input.write_all(format!("{token}\n").as_bytes()).await;
        match sent.and(BufReader::new(output).split(0).next_segment().await) {
            Ok(Some(data_dir)) => Ok(OsString::from_vec(data_dir).into()),
            _ => Err(self.ended().await),
        }
    }

    /// Waits until the test node exits by itself, and returns the error that it has not started. The node has then already printed the
    /// reason.
    pub async fn ended(&mut self) -> Error {
        let _ = self.supervisor.wait().await;
        anyhow!("the node has not started")
    }

    /// Kills the node's processes, and waits until all of its resources are removed.
    pub async fn remove(mut self) {
        drop(self.input);
        // Both report their errors themselves.
        let _ = self.supervisor.wait().await;
        if let Some(mut slirp) = self.slirp {
            let _ = slirp.kill().await;
        }
    }
}

/// Runs the node's supervisor process: it prepares the temporary directory, starts the init process in a new PID namespace, and waits for
/// it.
pub fn supervise(images: &[PathBuf], agent_flags: &[OsString]) -> Result<()> {
    // `/tmp` is often in memory, and images are large.
    let directory = TempDir::create("/var/tmp")?;
    // Pods in user namespaces must be able to pass through.
    std::fs::set_permissions(&directory.path, PermissionsExt::from_mode(0o711))?;
    let folder = directory.path.join(DATA).join("agent/images");
    std::fs::create_dir_all(&folder)?;
    for (number, image) in images.iter().enumerate() {
        let name = image.file_name().unwrap_or_default().display();
        let ending = if image.extension().is_some() { "" } else { ".tar" };
        symlink(image.canonicalize()?, folder.join(format!("{number}-{name}{ending}")))?;
    }
    unshare(CloneFlags::CLONE_NEWPID).context("cannot create a PID namespace")?;
    let mut init = std::process::Command::new(std::env::current_exe()?);
    // It reports its errors itself.
    init.args([COMMAND, "--init"]).arg(&directory.path).arg("--").args(agent_flags).status()?;
    Ok(())
}
