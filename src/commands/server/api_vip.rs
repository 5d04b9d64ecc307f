//! `--api-vip`: a virtual IP address for the API. The master that is the Raft leader holds the address while it has a quorum and is
//! serving.

use std::net::IpAddr;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use health::Check;
use masters::settings;
use node::VirtualIp;
use node_network::AnnounceError;
use pki::Pki;
use raft_store::Store;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::ResolvedConfig;
use crate::cli::ServerArgs;

const FIX: &str = "fix the cause on this master; until then it hands leadership, and with it the address, to another";

/// The master's addresses and network interface, which decide whether it can hold the virtual IP.
struct Master {
    advertised: IpAddr,
    bound: IpAddr,
    interface: Option<String>,
}

impl Master {
    fn new(args: &ServerArgs, advertised: IpAddr) -> Self {
        Self {
            advertised,
            bound: args.bind_address,
            interface: args.agent.network_interface.clone(),
        }
    }

    fn check_flags(&self, vip: IpAddr) -> Result<()> {
        let own = self.advertised;
        ensure!(
            vip != own,
            "--api-vip: {vip} is this master's own address: choose an unused address of its subnet"
        );
        ensure!(
            vip.is_ipv4() == own.is_ipv4(),
            "--api-vip: {vip} is not of the address family of this master's address {own}"
        );
        ensure!(
            self.bound.is_unspecified(),
            "--api-vip: the API would not listen on {vip}: leave out --bind-address, and set --advertise-address"
        );
        ensure!(machine::is_root(), "--api-vip: holding {vip} needs root");
        Ok(())
    }

    fn check_link(&self, vip: IpAddr) -> Result<()> {
        let usable = VirtualIp::check(vip, self.interface.as_deref());
        usable.context(
            "--api-vip needs an unused address in a subnet of this master, or --network-interface",
        )
    }
}

/// Rejects an `--api-vip` address (the masters' virtual IP) at which this master could not serve the API. If the cluster already uses that
/// address, the start does not fail for lack of a network interface that can hold it, because the interface may come up later.
pub(super) fn check(args: &ServerArgs, advertised: IpAddr) -> Result<()> {
    let Some(vip) = args.network.api_vip else {
        return Ok(());
    };
    let master = Master::new(args, advertised);
    master.check_flags(vip)?;
    let is_copy = masters::copy::is_copy(&args.data_dir.join("server"));
    if is_copy || settings::saved_api_vip(&args.data_dir) == Some(vip) {
        Ok(())
    } else {
        match master.check_link(vip) {
            // The kernel reports a carrier up to a second late. The check `api-vip` shows a link that stays down.
            Err(error) if matches!(error.downcast_ref(), Some(AnnounceError::Network(_))) => Ok(()),
            checked => checked,
        }
    }
}

struct Holder {
    master: Master,
    store: Store,
    pki: Pki,
    check: Check,
    stop: CancellationToken,
}

/// Starts the task that manages the virtual IP. Call it once the API serves. The task follows the cluster's setting, and releases the
/// address before it ends after `stop`.
pub(super) fn start(
    args: &ServerArgs,
    resolved: &ResolvedConfig,
    settings: settings::Current,
    store: Store,
    pki: Pki,
    stop: CancellationToken,
) -> JoinHandle<()> {
    let holder = Arc::new(Holder {
        master: Master::new(args, resolved.advertise_address),
        store,
        pki,
        check: resolved.health.check("api-vip", FIX),
        stop: stop.clone(),
    });
    let task = resolved.health.check("api-vip-task", api_server::TASK_FIX);
    tokio::spawn(task.supervise(stop, move || holder.clone().run(settings.clone())))
}

impl Holder {
    async fn run(self: Arc<Self>, mut settings: settings::Current) -> Result<()> {
        let (mut leadership, mut has_handed_over) = (self.store.leadership(), false);
        let (mut certified, mut address, mut has_followed) = (None, None, false);
        while !self.stop.is_cancelled() {
            let vip = settings.borrow_and_update().api_vip;
            let now = *leadership.borrow_and_update();
            // A leader that has lost its quorum knows no leader.
            let leads = now.is_leader && now.leader.is_some();
            if vip != certified {
                release(&mut address).await;
                self.pki.set_api_vip(vip)?;
                (certified, has_followed) = (vip, false);
            }
            has_followed |= !now.is_leader && now.leader.is_some();
            let outcome = match vip {
                Some(vip) => self.step(vip, leads, has_followed, &mut address).await,
                None => Ok(()),
            };
            // An address that another host has is no better with another master.
            let is_unable = outcome.as_ref().is_err_and(|error| {
                !matches!(error.downcast_ref(), Some(AnnounceError::InUse(..)))
            });
            if !leads || is_unable {
                release(&mut address).await;
            }
            // Only once: if no master can hold it, leadership must not go round for ever.
            has_handed_over &= is_unable;
            if leads && is_unable && !has_handed_over {
                has_handed_over = true;
                self.store.hand_over().await;
            }
            match outcome {
                Err(error) if !is_unable => self.check.fail_with_fix(
                    error,
                    "remove the address from that host, or choose another --api-vip",
                ),
                outcome => self
                    .check
                    .record(&outcome.map_err(|error| format!("{error:#}"))),
            }
            let pause = VirtualIp::RENEW_INTERVAL * if leads { 1 } else { 10 };
            tokio::select! {
                () = tokio::time::sleep(pause), if vip.is_some() => {}
                Ok(()) = leadership.changed() => {}
                Ok(()) = settings.changed() => {}
                () = self.stop.cancelled() => {}
            }
        }
        release(&mut address).await;
        Ok(())
    }

    /// Takes or renews the virtual IP if this master is the leader (`leads`). Otherwise, it only checks that this master could take the
    /// address.
    async fn step(
        &self,
        vip: IpAddr,
        leads: bool,
        has_followed: bool,
        address: &mut Option<VirtualIp>,
    ) -> Result<()> {
        self.master.check_flags(vip)?;
        if !leads {
            return self.master.check_link(vip);
        }
        let address = match address {
            Some(address) => address,
            None => {
                let mut new = VirtualIp::open(vip, self.master.interface.clone())?;
                if has_followed {
                    new.expect_handover();
                }
                address.insert(new)
            }
        };
        Ok(address.hold().await?)
    }
}

async fn release(address: &mut Option<VirtualIp>) {
    if let Some(mut address) = address.take() {
        address.release().await;
    }
}
