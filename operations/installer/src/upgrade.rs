//! `xebec upgrade`: changes the version of every machine, one at a time. It keeps no state of its own: when it is run again, it finds the
//! machines that still have to be changed.
//!
//! Upstream: `cmd/kubeadm/app/cmd/upgrade`.

mod change;
mod features;
mod health;
mod local;
mod notes;
mod preflight;
mod remote;
mod rollback;
mod way_back;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use admin::cluster::ClusterAccess;
use admin::errors::describe;
use admin::poll::until;
use anyhow::{Context, Result, bail, ensure};
use futures::{StreamExt, stream};
use machine::service::Service;

use change::{Change, ServiceState};
use health::Cluster;
pub use preflight::answer as check;
use remote::{Build, Remote};

/// The number of machines that receive the new version's file concurrently.
const AT_ONCE: usize = 8;
const UNCHANGED: &str = "nothing was changed";

pub struct Options {
    pub cluster: ClusterAccess,
    /// Packages or binaries of the new version. Each machine uses the first that it can run.
    pub files: Vec<PathBuf>,
    /// Whether to roll back to the version that each machine ran before the last upgrade.
    pub rollback: bool,
    /// Whether to only run the checks and print the plan, without restarting anything.
    pub dry_run: bool,
    /// The SSH command with which `xebec upgrade` connects to the other machines.
    pub ssh: String,
    /// The names of the machines that `xebec upgrade` leaves out.
    pub skip: Vec<String>,
    /// How long to wait for a machine to become healthy.
    pub timeout: Duration,
    /// How long a machine must stay healthy before the next one is upgraded.
    pub settle: Duration,
    pub no_snapshot: bool,
    /// Whether to continue even if an upgrade note affects the cluster, the older version ignores features that the cluster uses, or a
    /// rotation of keys is unfinished.
    pub force: bool,
}

pub async fn run(args: Options) -> Result<()> {
    for file in &args.files {
        ensure!(file.is_file(), "{} is not a file", file.display());
    }
    let cluster = until(Duration::ZERO, async || {
        let cluster = Cluster::find(&args.cluster, &args.skip).await?;
        if args.rollback {
            cluster.client().await?;
        } else if let Some(down) = &cluster.down {
            bail!("{down}");
        } else {
            cluster.are_healthy(|_| true).await?;
        }
        Ok(cluster)
    });
    let cluster = match cluster.await {
        Err(why) if args.rollback => return local::roll_back(&args, why).await,
        cluster => cluster.context(UNCHANGED)?,
    };
    let machines = cluster.machines.iter().filter(|machine| !args.skip.contains(&machine.name));
    let remotes: Vec<_> = machines.map(|machine| Remote { machine, ssh: &args.ssh }).collect();
    let _locked = remotes.first().context("--skip excludes every machine")?.lock().await.context(UNCHANGED)?;
    let outcome = upgrade(&args, &cluster, &remotes).await;
    // The next run clears what stays.
    let clear = async |remote: Remote<'_>| drop(remote.run(&["clear"]).await);
    stream::iter(remotes).for_each_concurrent(AT_ONCE, clear).await;
    outcome
}

async fn upgrade(args: &Options, cluster: &Cluster, remotes: &[Remote<'_>]) -> Result<()> {
    let remotes = &if args.rollback { rollback::select(remotes).await.context(UNCHANGED)? } else { remotes.to_vec() };
    let changes = plan(args, cluster, remotes).await.context(UNCHANGED)?;
    if changes.is_empty() {
        reinstall_previous(args, remotes).await?;
        println!("Every machine runs that version already.");
        return Ok(());
    }
    for (number, Change { remote, from, to, .. }) in changes.iter().enumerate() {
        println!("{}. {}: {from} -> {to}", number + 1, remote.machine.name);
    }
    if let Some(Change { from, to, .. }) = changes.iter().find(|change| change.is_downgrade() && !args.rollback) {
        println!("This is a downgrade from {} to {}.", from.version, to.version);
        if !args.dry_run {
            admin::prompt::confirm_at_terminal("Downgrade?")?;
        }
    }
    if args.dry_run {
        return Ok(());
    }
    prepare_rollback(args, &changes).await.context(UNCHANGED)?;
    for (done, change) in changes.iter().enumerate() {
        if let Err(failure) = change.carry_out(cluster, args).await {
            let (advice, failure) = (change.advice(&failure), describe(&failure));
            bail!("stopped after {done} of {} machines: {failure}\n{advice}", changes.len());
        }
    }
    reinstall_previous(args, remotes).await?;
    println!("Done.");
    Ok(())
}

/// Ends a rollback on the machines that needed no restart, where the new version may be installed without having started yet.
async fn reinstall_previous(args: &Options, remotes: &[Remote<'_>]) -> Result<()> {
    if args.rollback && !args.dry_run {
        for remote in remotes {
            remote.run(&["reinstall"]).await?;
        }
    }
    Ok(())
}

/// Copies the new version to every machine and validates the whole change, before any machine restarts.
async fn plan<'a>(args: &Options, cluster: &Cluster, remotes: &[Remote<'a>]) -> Result<Vec<Change<'a>>> {
    if let Some(first) = remotes.first() {
        check_one_version(*first, &args.files).await?;
    }
    let staged = stream::iter(remotes.iter().copied()).map(|remote| prepare(remote, args));
    let mut changes = Vec::new();
    let mut seen = BTreeMap::new();
    for staged in staged.buffered(AT_ONCE).collect::<Vec<_>>().await {
        let (mut change, invocation) = staged?;
        let name = &change.remote.machine.name;
        if change.was_working()
            && let Some(other) = seen.insert(invocation, name)
        {
            bail!("the addresses of {other} and {name} lead to the same machine");
        }
        if args.rollback && change.was_working() && cluster.is_failing_master(name).await {
            change.found = ServiceState::NotServing;
        }
        changes.push(change);
    }
    changes.iter().try_for_each(Change::check_step)?;
    let has_obstacles = preflight::report(cluster, &changes).await?;
    for change in &changes {
        way_back::check(change, args, None).await?;
    }
    ensure!(!has_obstacles || args.force, "remove the obstacles that are listed above, or add --force");
    let is_one_version = changes.iter().all(|change| change.to.version == changes[0].to.version);
    ensure!(args.rollback || is_one_version, "the files contain different versions");
    if let Some(to) = changes.iter().filter(|change| change.is_downgrade()).map(|change| &change.to.version).min() {
        features::check_kubernetes(&cluster.client().await?, to).await?;
    }

    Ok(in_order(changes))
}

/// Fails if those `files` that run on the machine have different versions, as when a pattern also matches the package of an earlier upgrade.
async fn check_one_version(remote: Remote<'_>, files: &[PathBuf]) -> Result<()> {
    if files.len() < 2 {
        return Ok(());
    }
    let mut versions = BTreeMap::new();
    for file in files {
        match remote.stage(Some(file)).await {
            Ok(build) => {
                versions.insert(build.version, file);
            }
            Err(error) => eprintln!("note: {} is damaged or for other machines: {}", file.display(), describe(&error)),
        }
    }
    let found = Vec::from_iter(versions.iter().map(|(version, file)| format!("{} is {version}", file.display())));
    ensure!(found.len() < 2, "the files contain different versions ({}): name those of one", found.join(", "));
    Ok(())
}

/// Copies the new version to one machine, and returns its change with the id of the last start of its service.
async fn prepare<'a>(remote: Remote<'a>, args: &Options) -> Result<(Change<'a>, String)> {
    let name = &remote.machine.name;
    let status = remote.status().await?;
    let found = if status.is_running() { ServiceState::Running } else { ServiceState::Stopped };
    ensure!(status.is_running() || args.rollback, "{name}: its service is not running ({})", status.state);
    let to = stage(remote, &args.files).await?;
    remote.run(&["check-flags"]).await.with_context(|| format!("Xebec {} rejects a machine's flags", to.version))?;
    let from = match status.build {
        Some(from) => from,
        // The binary cannot run, so it has not changed the data either.
        None if args.rollback => Build { checksum: "unknown".to_owned(), version: to.version.clone() },
        None => bail!("{name}: its service does not run Xebec"),
    };
    Ok((Change { remote, from, to, found }, status.invocation))
}

/// Returns the `changes` that install a different build or start a service, sorted in the order in which the machines are restarted.
fn in_order(mut changes: Vec<Change<'_>>) -> Vec<Change<'_>> {
    changes.retain(|change| change.from != change.to || !change.was_working());
    changes.sort_by_key(Change::order);
    changes
}

/// Prepares the Xebec binary to install on the remote machine, and returns its build information. It copies `files` there in turn until one
/// of them runs. If `files` is empty, it selects the version that the machine had before.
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

async fn prepare_rollback(args: &Options, changes: &[Change<'_>]) -> Result<()> {
    if !args.no_snapshot && changes.iter().any(|change| change.remote.machine.service == Service::SERVER) {
        match save_snapshot(changes).await {
            // A rollback keeps every write, and must not depend on the version that it replaces.
            Err(error) if args.rollback => eprintln!("warning: no snapshot was saved: {}", describe(&error)),
            saved => saved?,
        }
    }
    // On all at once: after a stop half way, a rollback must not take the others to a still earlier version.
    for change in changes.iter().filter(|_| !args.rollback) {
        change.remote.run(&["keep"]).await?;
    }
    Ok(())
}

async fn save_snapshot(changes: &[Change<'_>]) -> Result<()> {
    let mut remotes = changes.iter().filter(|change| change.was_working()).map(|change| change.remote);
    let found = remotes.find_map(|remote| Some((remote, remote.machine.store_url.as_ref()?)));
    let (remote, url) = found.context(
        "a snapshot needs a running master with a --store-client-port; use --no-snapshot to continue without one",
    )?;
    let file = remote.run(&["snapshot", url]).await?;
    println!("{}: saved {file}", remote.machine.name);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::health::Machine;
    use super::*;

    #[test]
    fn leader_is_the_last_master_to_be_upgraded_and_the_local_master_the_last_downgraded() {
        let machines = [
            ("leader", Service::SERVER),
            ("local", Service::SERVER),
            ("witness", Service::WITNESS),
            ("node", Service::AGENT),
        ]
        .map(|(name, service)| Machine {
            name: name.into(),
            address: [192, 0, 2, 1].into(),
            is_local: name == "local",
            service,
            leads: name == "leader",
            has_node: false,
            store_url: None,
        });
        let build = |text: &str| {
            let (checksum, version) = text.split_once(' ').unwrap();
            Build { checksum: checksum.into(), version: version.parse().unwrap() }
        };
        for (from, to, expected) in [
            ("a 0.4.0", "b 0.5.0", "local witness leader node"),
            ("b 0.5.0", "a 0.4.0", "node witness leader local"),
            ("b 0.5.0", "c 0.5.0", "local witness leader node"),
            ("b 0.5.0", "b 0.5.0", ""),
        ] {
            let changes = machines.iter().map(|machine| Change {
                remote: Remote { machine, ssh: "ssh" },
                from: build(from),
                to: build(to),
                found: ServiceState::Running,
            });
            let changes = in_order(changes.collect());
            let names = changes.iter().map(|change| change.remote.machine.name.as_str());
            assert_eq!(Vec::from_iter(names).join(" "), expected, "{from} to {to}");
        }
    }
}
