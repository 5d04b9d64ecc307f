//! `xebec upgrade`: changes the version of every machine, one at a time. It keeps no state of its own: run again, it finds what is left.
//!
//! Upstream: `cmd/kubeadm/app/cmd/upgrade`.

mod cgroup_driver;
mod change;
mod features;
mod health;
mod remote;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures::{StreamExt, stream};

use crate::cli::upgrade::UpgradeArgs;
use crate::poll::until;
use crate::service::Service;
use crate::version;
use change::Change;
use health::Cluster;
use remote::{Build, Remote};

/// Machines that get the new version's file at the same time.
const AT_ONCE: usize = 8;
const UNCHANGED: &str = "nothing was changed";

pub async fn run(args: UpgradeArgs) -> Result<()> {
    for file in &args.files {
        ensure!(file.is_file(), "{} is not a file", file.display());
    }
    let cluster = until(Duration::ZERO, async || {
        let cluster = Cluster::find(&args.cluster, &args.skip).await?;
        cluster.are_healthy(|_| true).await.map(|()| cluster)
    });
    let cluster = cluster.await.context(UNCHANGED)?;
    let machines = cluster
        .machines
        .iter()
        .filter(|machine| !args.skip.contains(&machine.name));
    let remotes: Vec<_> = machines
        .map(|machine| Remote {
            machine,
            ssh: &args.ssh,
        })
        .collect();
    let _locked = remotes
        .first()
        .context("--skip excludes every machine")?
        .lock()
        .await
        .context(UNCHANGED)?;
    let outcome = upgrade(&args, &cluster, &remotes).await;
    // The next run clears what stays.
    let clear = async |remote: Remote<'_>| drop(remote.run(&["clear"]).await);
    stream::iter(remotes)
        .for_each_concurrent(AT_ONCE, clear)
        .await;
    outcome
}

async fn upgrade(args: &UpgradeArgs, cluster: &Cluster, remotes: &[Remote<'_>]) -> Result<()> {
    let changes = plan(args, cluster, remotes).await.context(UNCHANGED)?;
    if changes.is_empty() {
        println!("Every machine runs that version already.");
        return Ok(());
    }
    for (number, Change { remote, from, to }) in changes.iter().enumerate() {
        println!("{}. {}: {from} -> {to}", number + 1, remote.machine.name);
    }
    if args.dry_run {
        return Ok(());
    }
    prepare_rollback(args, &changes).await.context(UNCHANGED)?;
    for (done, change) in changes.iter().enumerate() {
        if let Err(failure) = change.carry_out(cluster, args).await {
            bail!(
                "stopped after {done} of {} machines: {failure:#}\nRun the same command to resume, or `xebec upgrade --rollback` to roll back.",
                changes.len()
            );
        }
    }
    println!("Done.");
    Ok(())
}

/// Copies the new version to every machine and validates the whole change, before any machine restarts.
async fn plan<'a>(
    args: &UpgradeArgs,
    cluster: &Cluster,
    remotes: &[Remote<'a>],
) -> Result<Vec<Change<'a>>> {
    let staged = stream::iter(remotes.iter().copied()).map(|remote| async move {
        anyhow::Ok((
            remote,
            remote.running().await?,
            stage(remote, &args.files).await?,
        ))
    });
    let (mut changes, mut seen) = (Vec::new(), BTreeMap::new());
    for staged in staged.buffered(AT_ONCE).collect::<Vec<_>>().await {
        let (remote, running, to) = staged?;
        let name = &remote.machine.name;
        if let Some(other) = seen.insert(running.invocation, name) {
            bail!("the addresses of {other} and {name} lead to the same machine");
        }
        version::check_step(&running.build.version, &to.version).with_context(|| name.clone())?;
        changes.push(Change {
            remote,
            from: running.build,
            to,
        });
    }
    let is_one_version = changes
        .iter()
        .all(|change| change.to.version == changes[0].to.version);
    ensure!(
        args.rollback || is_one_version,
        "the files contain different versions"
    );
    if !args.force {
        let steps: BTreeSet<_> = changes
            .iter()
            .map(|change| (&change.from.version, &change.to.version))
            .collect();
        for (from, to) in steps {
            features::check(&cluster.client().await?, from, to).await?;
        }
    }
    if let Ok(client) = cluster.client().await {
        cgroup_driver::warn(&client, &changes).await;
    }
    changes.retain(|change| change.from != change.to);
    changes.sort_by_key(Change::order);
    Ok(changes)
}

/// The first file that runs on the machine; without files, its version before.
async fn stage(remote: Remote<'_>, files: &[PathBuf]) -> Result<Build> {
    let mut rejections = Vec::new();
    for file in files {
        match remote.stage(Some(file)).await {
            Ok(build) => return Ok(build),
            Err(error) => rejections.push(format!("{} does not run: {error:#}", file.display())),
        }
    }
    ensure!(rejections.is_empty(), "{}", rejections.join("\n"));
    remote.stage(None).await
}

async fn prepare_rollback(args: &UpgradeArgs, changes: &[Change<'_>]) -> Result<()> {
    let mut remotes = changes.iter().map(|change| change.remote);
    if !args.no_snapshot
        && remotes
            .clone()
            .any(|remote| remote.machine.service == Service::SERVER)
    {
        let found = remotes.find_map(|remote| Some((remote, remote.machine.store_url.as_ref()?)));
        let (remote, url) = found.context(
            "a snapshot needs a master with a --store-client-port; use --no-snapshot to continue without one",
        )?;
        let file = remote.run(&["snapshot", url]).await?;
        println!("{}: saved {file}", remote.machine.name);
    }
    // On all at once: after a stop half way, a rollback must not take the others to a still earlier version.
    for change in changes.iter().filter(|_| !args.rollback) {
        change.remote.run(&["keep"]).await?;
    }
    Ok(())
}
