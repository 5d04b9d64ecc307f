//! The command `xebec witness`, which runs a member of the masters' datastore and no other component.

use std::future::pending;
use std::net::IpAddr;

use anyhow::{Context, Result, anyhow, ensure};
use health::{Check, Health};
use machine::data_disk::DataDisk;
use machine::health_socket;
use machine::process::{StopSignals, notify_ready, notify_stopping};
use machine::service::Service;
use masters::data_dir;
use masters::witness::{Heartbeat, JOIN_AGAIN, Joined, quorum_check};
use raft_store::Store;

use crate::cli::witness::WitnessArgs;
use crate::logging;

pub fn run(args: &WitnessArgs) -> Result<()> {
    logging::init(&args.log)?;
    for other in ["server", "agent"].map(|part| args.data_dir.join(part)) {
        ensure!(!other.exists(), "{} exists: a witness needs a --data-dir of its own", other.display());
    }
    // The store has threads of its own.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.context("cannot start the runtime")?.block_on(serve(args))
}

async fn serve(args: &WitnessArgs) -> Result<()> {
    let timers = args.timers.fixed()?;
    let mut signals = StopSignals::install()?;
    let name = args.node_name.clone().map_or_else(machine::node_name, Ok)?;
    let (health, folder) = (Health::default(), args.data_dir.join("witness"));
    let quorum = quorum_check(&health);
    quorum.pending("this witness is starting");
    let digest = Service::WITNESS.settings_digest(args.config.as_deref());
    let _socket = health_socket::serve(&args.data_dir, &name, digest, Some(health.clone()), None);
    let _listeners = crate::listeners::report(&health);
    let open = async {
        let disk = DataDisk::new(Service::WITNESS, args.config.as_deref(), &args.data_dir);
        disk.wait(&health).await;
        let used = data_dir::open(&args.data_dir, "witness")?;
        let address = async |given| await_address(args, given, &health).await;
        let joined = Joined::begin(&args.options(), name, &folder, &health, address).await?;
        let store = joined.open(&folder, timers, &health).await?;
        disk.record();
        remove_token(args);
        anyhow::Ok((used, joined.name, store))
    };
    let (_used, name, store) = tokio::select! {
        opened = open => opened?,
        () = signals.received() => return Ok(()),
    };
    let vote = async {
        let mut heartbeat = Heartbeat::new(&store, &name, &folder, &health)?;
        let outcome = tokio::select! {
                    () = heartbeat.run(&quorum) => Ok(()),
                    refused = announce(args, &store, &name, &health, &quorum) => refused,
                    why = store.ended() => Err(if store.needs_repair() {
        anyhow!(why)
        } else {
        anyhow!("{why}. To use this machine again, {JOIN_AGAIN}")
                    }),
                    () = signals.received() => Ok(()),
                };
        notify_stopping();
        heartbeat.end().await;
        outcome
    };
    let outcome = vote.await;
    store.shutdown().await;
    outcome
}

/// Removes the token from the installed service's files, because a pre-shared one decrypts the keys in the witness's store. The store must
/// exist, since a join that is interrupted earlier needs the token again.
fn remove_token(args: &WitnessArgs) {
    if Service::WITNESS.is_installed_with(args.config.as_deref())
        && let Err(error) = Service::WITNESS.remove_tokens()
    {
        tracing::warn!(error = format!("{error:#}"), "failed to remove the token from this witness; remove it by hand");
    }
}

async fn await_address(args: &WitnessArgs, given: Option<IpAddr>, health: &Health) -> IpAddr {
    let address = match given {
        Some(address) => address,
        None => machine::wait_for_address(&args.address_search(), health).await,
    };
    machine::wait_until_assigned(address, "--advertise-address", health).await;
    address
}

/// Reports the witness as ready once it is a voting member and has caught up. It then runs forever. It returns, with an error, only if the
/// masters' Xebec version is too far from the witness's.
async fn announce(args: &WitnessArgs, store: &Store, name: &str, health: &Health, quorum: &Check) -> Result<()> {
    while !quorum.passes() {
        health.changed_from(&health.problems()).await;
    }
    store.verified().await;
    masters::check_versions(store, name).await?;
    data_dir::record_version(&args.data_dir, "witness")?;
    notify_ready();
    Service::WITNESS.finish_installation(args.config.as_deref(), &[health]);
    tracing::info!("xebec witness is ready");
    pending().await
}
