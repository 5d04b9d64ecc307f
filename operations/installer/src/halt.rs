//! `xebec halt`: stops the containers and other resources that a stopped server or agent has left running, and deletes its data if asked.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use masters::data_dir;

use crate::foreign::is_foreign;

pub async fn run(data_dir: &Path, purge: bool) -> Result<()> {
    ensure!(machine::is_root(), "stopping containers needs root: use sudo");
    if !data_dir.exists() {
        eprintln!("warning: {} does not exist, so nothing is stopped; name the --data-dir", data_dir.display());
    } else if purge {
        // A purge that cannot happen asks no question.
        drop(data_dir::seize(data_dir)?);
        crate::purge::confirm(data_dir, !masters::MasterDirectory::read(&data_dir.join("server")).peers().is_empty())?;
    }
    without_asking(data_dir, purge).await
}

pub(crate) async fn without_asking(data_dir: &Path, purge: bool) -> Result<()> {
    if !data_dir.exists() {
        return Ok(());
    }
    // It holds each process by a file.
    machine::process::raise_file_limit();
    let _seized = data_dir::seize(data_dir)?;
    let is_own = |part: &str| {
        let is_kept = is_foreign(data_dir, part);
        if is_kept {
            eprintln!("warning: {} is kept, because nothing shows that it is Xebec's", data_dir.join(part).display());
        }
        !is_kept
    };
    let mut parts = Vec::new();
    if is_own("agent") {
        node::halt(data_dir).await.context("cannot halt the node")?;
        parts.push("agent");
    }
    if purge {
        parts.extend(["server", "witness"].into_iter().filter(|part| is_own(part)));
        // The copy may still open the rest of the cluster.
        if let Err(error) = pki::record_shared_kubeconfig(&data_dir.join("server"), None) {
            eprintln!("warning: a copy of the admin kubeconfig may stay readable: {error}");
        }
        crate::purge::delete(data_dir, &parts)?;
    }
    Ok(())
}
