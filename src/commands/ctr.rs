//! The commands `xebec ctr` and `xebec crictl`, which run the installed `ctr` or `crictl` program against the node's containerd.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use machine::service::Service;
use test_cluster::command::NODE_VARIABLE;

use crate::cli::install::ClientArgs;

/// Replaces this process with the program `client`, and returns only if that fails. `source` names what to install if the program is
/// missing.
pub fn run(client: &str, source: &str, args: ClientArgs) -> Result<()> {
    let data_dir = data_dir(args.data_dir)?;
    ensure!(machine::is_root(), "containerd's socket needs root: use sudo");
    let program = node::find_program(client).with_context(|| format!("{client} is not installed: install {source}"))?;
    let environment = node::client_environment(&data_dir.join("agent")).with_context(|| {
        format!("no containerd runs in {}: start the node, or name its --data-dir", data_dir.display())
    })?;
    let error = Command::new(&program).args(args.arguments).envs(environment).exec();
    Err(error).with_context(|| format!("cannot run {}", program.display()))
}

/// Returns the data directory that the flag names, or else that of the node of `xebec run`. Only outside `xebec run` is it that of the
/// installed node, which a test must not change by mistake.
fn data_dir(named: Option<PathBuf>) -> Result<PathBuf> {
    match std::env::var_os(NODE_VARIABLE).filter(|_| named.is_none()) {
        Some(path) => {
            ensure!(
                !path.is_empty(),
                "this test cluster has no real node: give `xebec run` --node, or name a --data-dir"
            );
            Ok(path.into())
        }
        None => Service::find_data_dir(named.as_deref()),
    }
}
