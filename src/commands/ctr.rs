//! The commands `xebec ctr` and `xebec crictl`, which run the installed `ctr` or `crictl` program against the node's containerd.

use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use machine::service::Service;

use crate::cli::install::ClientArgs;

/// Replaces this process with the program `client`, and returns only if that fails. `source` names what to install if the program is
/// missing.
pub fn run(client: &str, source: &str, args: ClientArgs) -> Result<()> {
    ensure!(machine::is_root(), "containerd's socket needs root: use sudo");
    let program = node::find_program(client).with_context(|| format!("{client} is not installed: install {source}"))?;
    let data_dir = Service::find_data_dir(args.data_dir.as_deref())?;
    let environment = node::client_environment(&data_dir.join("agent")).with_context(|| {
        format!("no containerd runs in {}: start the node, or name its --data-dir", data_dir.display())
    })?;
    let error = Command::new(&program).args(args.arguments).envs(environment).exec();
    Err(error).with_context(|| format!("cannot run {}", program.display()))
}
