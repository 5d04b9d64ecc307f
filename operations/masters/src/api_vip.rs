//! `--api-vip`: a virtual IP address for the API. The master that is the Raft leader holds the address while it has a quorum and is
//! serving.

use std::net::IpAddr;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use anyhow::{Context, Result, ensure};
use api_client::Client;
use control_plane::LivingMasters;
use health::{Check, Health};
use k8s_openapi::api::core::v1::Namespace;
use node::VirtualIp;
use node_network::AnnounceError;
use pki::Pki;
use raft_store::Store;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::{copy, hand_over, settings};

const CHECK: &str = "api-vip";
const FIX: &str = "fix the cause on this master; until then it hands leadership, and with it the address, to another";

/// The master's addresses, network interface and privileges, which decide whether it can hold the virtual IP.
pub struct Master {
    pub advertised: IpAddr,
    pub bound: IpAddr,
    pub interface: Option<String>,
    pub is_root: bool,
}

impl Master {
    fn check_flags(&self, vip: IpAddr) -> Result<()> {
        let own = self.advertised;
        ensure!(vip != own, "--api-vip: {vip} is this master's own address: choose an unused address of its subnet");
        ensure!(
            vip.is_ipv4() == own.is_ipv4(),
            "--api-vip: {vip} is not of the address family of this master's address {own}"
        );
        ensure!(
            self.bound.is_unspecified(),
            "--api-vip: the API would not listen on {vip}: leave out --bind-address, and set --advertise-address"
        );
        ensure!(self.is_root, "--api-vip: holding {vip} needs root");
        Ok(())
    }

    fn check_link(&self, vip: IpAddr) -> Result<()> {
        let usable = VirtualIp::check(vip, self.interface.as_deref());
        usable.context("--api-vip needs an unused address in a subnet of this master, or --network-interface")
    }
}

/// Rejects an `--api-vip` address (the masters' virtual IP) at which this master could not serve the API. If the cluster already uses that
/// address, the start does not fail for lack of a network interface that can hold it, because the interface may come up later.
pub fn check(master: &Master, vip: IpAddr, data_dir: &Path) -> Result<()> {
    master.check_flags(vip)?;
    let is_copy = copy::is_copy(&data_dir.join("server"));
    if is_copy || settings::saved_api_vip(data_dir) == Some(vip) {
        Ok(())
    } else {
        match master.check_link(vip) {
            // The kernel reports a carrier up to a second late. The check `api-vip` shows a link that stays down.
            Err(error) if matches!(error.downcast_ref(), Some(AnnounceError::Network(_))) => Ok(()),
            checked => checked,
        }
    }
}

/// Returns whether `error`, a failure to hold the API's virtual IP, is a reason to let another master try. That is true of every error
/// except that another host already uses the address.
fn is_local_failure(error: &anyhow::Error) -> bool {
    !matches!(error.downcast_ref(), Some(AnnounceError::InUse(..)))
}

/// This master's view of its cluster.
pub struct Cluster {
    pub store: Store,
    pub living: LivingMasters,
    pub client: Client,
}

struct Holder {
    master: Master,
    store: Store,
    living: LivingMasters,
    pki: Pki,
    check: Check,
    cluster_uid: OnceLock<String>,
    stop: CancellationToken,
}

/// Starts the task that manages the virtual IP. Call it once the API serves. The task follows the cluster's setting, and releases the
/// address before it ends after `stop`.
pub fn start(
    master: Master,
    health: &Health,
    settings: settings::Current,
    Cluster { store, living, client }: Cluster,
    pki: Pki,
    stop: CancellationToken,
) -> JoinHandle<()> {
    let holder = Arc::new(Holder {
        master,
        store,
        living,
        pki,
        check: health.check(CHECK, FIX),
        cluster_uid: OnceLock::new(),
        stop: stop.clone(),
    });
    tokio::spawn(stop.clone().run_until_cancelled_owned(holder.clone().learn_cluster_uid(client)));
    let task = health.check("api-vip-task", api_server::TASK_FIX);
    tokio::spawn(task.supervise(stop, move || holder.clone().run(settings.clone())))
}

impl Holder {
    /// Reads the cluster's UID. That needs a quorum, and must not delay the address.
    async fn learn_cluster_uid(self: Arc<Self>, client: Client) {
        loop {
            if let Ok(namespace) = client.get::<Namespace>(None, "kube-system").await {
                self.cluster_uid.get_or_init(|| namespace.metadata.uid.unwrap_or_default());
                return;
            }
            tokio::time::sleep(VirtualIp::RENEW_INTERVAL).await;
        }
    }

    async fn run(self: Arc<Self>, mut settings: settings::Current) -> Result<()> {
        let mut leadership = self.store.leadership();
        let mut handover: Option<AbortOnDropHandle<()>> = None;
        let mut certified = None;
        let mut address = None;
        while !self.stop.is_cancelled() {
            let vip = settings.borrow_and_update().api_vip;
            let now = *leadership.borrow_and_update();
            // A leader that has lost its quorum knows no leader.
            let leads = now.is_leader && now.leader.is_some();
            if vip != certified {
                release(&mut address).await;
                self.pki.set_api_vip(vip)?;
                certified = vip;
                address = None;
            }
            let follows = !now.is_leader && now.leader.is_some();
            let outcome = match vip {
                Some(vip) => self.step(vip, leads, follows, &mut address).await,
                None => Ok(()),
            };
            let is_unable = outcome.as_ref().is_err_and(is_local_failure);
            if !leads || is_unable {
                release(&mut address).await;
            }
            if is_unable != handover.is_some() {
                handover = is_unable.then(|| AbortOnDropHandle::new(tokio::spawn(self.clone().hand_over())));
            }
            match outcome {
                Err(error) if !is_unable => {
                    self.check.fail_with_fix(error, "remove the address from that host, or choose another --api-vip")
                }
                outcome => self.check.record(&outcome.map_err(|error| format!("{error:#}"))),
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

    async fn hand_over(self: Arc<Self>) {
        hand_over::run(&self.store, &self.living, CHECK).await;
    }

    /// Takes or renews the virtual IP if this master is the leader (`leads`). Otherwise, it only checks that this master could take the
    /// address.
    async fn step(&self, vip: IpAddr, leads: bool, follows: bool, address: &mut Option<VirtualIp>) -> Result<()> {
        self.master.check_flags(vip)?;
        let address = match address {
            Some(address) => address,
            None => {
                address.insert(VirtualIp::open(vip, self.master.interface.clone(), self.store.status().cluster_id)?)
            }
        };
        if let Some(uid) = self.cluster_uid.get() {
            address.set_cluster_uid(uid);
        }
        if follows {
            address.follow();
        }
        if !leads {
            return self.master.check_link(vip);
        }
        Ok(address.hold().await?)
    }
}

async fn release(address: &mut Option<VirtualIp>) {
    if let Some(address) = address {
        address.release().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn virtual_ip_at_which_the_api_would_not_listen_is_rejected() {
        for (vip, bound, expected) in [
            ("192.0.2.1", "0.0.0.0", "own address"),
            ("2001:db8::1", "0.0.0.0", "address family"),
            ("192.0.2.9", "192.0.2.1", "leave out --bind-address"),
        ] {
            let master = Master {
                advertised: [192, 0, 2, 1].into(),
                bound: bound.parse().unwrap(),
                interface: None,
                is_root: true,
            };
            let error = master.check_flags(vip.parse().unwrap()).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
