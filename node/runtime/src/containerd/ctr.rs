//! Runs `ctr`, containerd's command-line client, for work that would take many calls to containerd's API: importing images, unpacking them,
//! and removing a task.

use std::ffi::OsString;
use std::path::Path;
use std::process::Stdio;

use node_io::truncate;
use tokio::process::Command;

use super::config::SOCKET;
use super::{ContainerdError, programs, snapshotter};
use crate::containerd::NAMESPACE;

/// How much of `ctr`'s error output is passed on.
const MAX_REASON_BYTES: usize = 500;

/// Returns the environment variables that point `ctr` and `crictl` at an agent's containerd, or `None` if containerd's socket does not
/// exist.
pub fn client_environment(agent_dir: &Path) -> Option<Vec<(&'static str, OsString)>> {
    let folder = agent_dir.join("containerd").canonicalize().ok()?;
    let socket = Some(folder.join(SOCKET)).filter(|socket| socket.exists())?;
    let endpoint = OsString::from_iter(["unix://".as_ref(), socket.as_os_str()]);
    let mut variables = vec![
        ("CONTAINERD_ADDRESS", socket.into()),
        ("CONTAINERD_NAMESPACE", NAMESPACE.into()),
        ("CONTAINER_RUNTIME_ENDPOINT", endpoint.clone()),
        ("IMAGE_SERVICE_ENDPOINT", endpoint),
    ];
    let snapshotter = snapshotter::recorded(&folder.join("root"));
    variables.extend(snapshotter.map(|name| ("CONTAINERD_SNAPSHOTTER", name.into())));
    Some(variables)
}

/// Runs `ctr` and returns its output. The process is killed when the future is dropped.
pub async fn ctr(socket: &Path, arguments: &[&str]) -> Result<String, ContainerdError> {
    ctr_with_input(socket, arguments, Stdio::null()).await
}

/// Runs `ctr` with this standard input, and returns its output.
pub async fn ctr_with_input(socket: &Path, arguments: &[&str], stdin: Stdio) -> Result<String, ContainerdError> {
    let program = programs::locate("ctr")?;
    let cannot_run = || ContainerdError::file("cannot run", &program);
    let child = Command::new(&program)
        .arg("--address")
        .arg(socket)
        .args(["--namespace", NAMESPACE])
        .args(arguments)
        .stdin(stdin)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(cannot_run())?;
    let output = child.wait_with_output().await.map_err(cannot_run())?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    // Newer versions begin with deprecation warnings.
    let lines = errors.lines().filter(|line| !line.contains("DEPRECATION"));
    let mut reason = lines.collect::<Vec<_>>().join("; ");
    if reason.len() > MAX_REASON_BYTES {
        truncate(&mut reason, MAX_REASON_BYTES);
    }
    Err(ContainerdError::Ctr(reason))
}
