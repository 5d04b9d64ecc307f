//! Rolls back this machine alone, when no master serves that could name the others. It needs neither the API nor a running service.

use std::time::Duration;

use admin::cluster::ClusterAccess;
use admin::errors::describe;
use admin::poll::until;
use anyhow::{Context, Error, Result, ensure};
use machine::service::Service;
use masters::version;

use super::change::Change;
use super::health::Machine;
use super::remote::Remote;
use super::{Options, UNCHANGED, preflight, prepare, reinstall_previous, way_back};

/// Rolls back this machine's service. `why` is the error that has prevented a rollback of the cluster. It is returned instead if the
/// command may be meant for other machines than this one.
pub async fn roll_back(args: &Options, why: Error) -> Result<()> {
    let access = &args.cluster;
    let names_other_cluster = access.context.is_some() || access.named_kubeconfig().is_some() && !access.is_local();
    let service = match Service::configured().next() {
        Some(service) if !names_other_cluster && args.skip.is_empty() && service.data_dir()? == access.data_dir() => {
            service
        }
        _ => {
            let hint =
                "(to roll back one machine without the API, run this there without --skip and without a kubeconfig)";
            return Err(why.context(format!("{UNCHANGED} {hint}")));
        }
    };
    println!("Only this machine is rolled back, because no master serves this command: {}", describe(&why));
    let machine = Machine::local(service)?;
    let remote = Remote { machine: &machine, ssh: &args.ssh };
    let _locked = remote.lock().await.context(UNCHANGED)?;
    let outcome = switch(remote, args).await;
    // The next run clears what stays.
    let _ = remote.run(&["clear"]).await;
    outcome
}

async fn switch(remote: Remote<'_>, args: &Options) -> Result<()> {
    let machine = remote.machine;
    let name = &machine.name;
    let (change, _) = prepare(remote, args).await.context(UNCHANGED)?;
    if change.was_working() && change.from == change.to {
        reinstall_previous(args, &[remote]).await?;
        println!("{name} runs that version already.");
        return Ok(());
    }
    check(&change, args).await.context(UNCHANGED)?;
    preflight::warn_without_api(&change);
    println!("{name}: {} -> {}", change.from, change.to);
    if args.dry_run {
        return Ok(());
    }
    remote.run(&["switch"]).await?;
    if machine.votes() {
        println!("{name} is starting. If it needs other masters for a quorum, run the same command on them now.");
    }
    let started = until(args.timeout, async || remote.status().await?.check_runs(&change.to)).await;
    started.with_context(|| {
        format!("{name} has {} now, but has not started ({})", change.to, machine.service.where_to_look())
    })?;
    println!("{name} runs {}. No other machine was changed.", change.to);
    Ok(())
}

/// Rejects a rollback after which the master would not start, and one that could cost a serving cluster its quorum.
async fn check(change: &Change<'_>, args: &Options) -> Result<()> {
    change.check_step()?;
    let service = change.remote.machine.service;
    let data_dir = service.data_dir()?;
    version::check_saved_kubernetes(&data_dir, &change.to.version)?;
    way_back::check(change, args, Some(&data_dir)).await?;
    let serves = if service == Service::WITNESS {
        crate::membership::witness_has_quorum(&data_dir).await
    } else if service == Service::SERVER {
        let access = ClusterAccess::at(&data_dir);
        until(Duration::ZERO, async || admin::status::api(&access.client().await?).await).await.is_ok()
    } else {
        false
    };
    ensure!(
        !(change.was_working() && serves),
        "this {} serves, and the quorum may need it: run the command with an administrator's kubeconfig, or on another master",
        if service == Service::WITNESS { "witness" } else { "master" }
    );
    Ok(())
}
