//! A second cluster of one machine on the same LAN, which was set up from the first one's notes.

use std::time::Duration;

use anyhow::{Result, ensure};
use bench::Kubeconfig;
use serde_json::Value;
use testbed::{Host, flags, output, until};
use tokio::time::sleep;

use super::{Api, Cluster, Member, REQUEST_TIMEOUT, START_LIMIT, is_ready};
use crate::addresses;

pub const NEIGHBOUR_MAC: &str = "02:00:00:00:02:00";
const NAME: &str = "other";
/// How long the second cluster is given to look for the holder of its address.
const ELECTION_TIME: Duration = Duration::from_secs(10);

pub struct Neighbour {
    master: Member,
    host: Host,
}

impl Cluster {
    /// Starts a cluster that wants this one's pool address or, if this one has no nodes, its `--api-vip`.
    pub async fn start_neighbour(&self) -> Result<Neighbour> {
        let host = self.network.neighbour()?;
        host.ip(&format!("link set eth0 address {NEIGHBOUR_MAC}"))?;
        let mut master = Member::new(NAME.to_owned(), std::path::absolute(self.folder().join(NAME))?);
        std::fs::create_dir_all(&master.folder)?;
        master.arguments = flags::master(NAME, &master.data(), host.address);
        let pool = self.network.pool_address();
        master.arguments.extend(if self.agents.is_empty() {
            [format!("--api-vip={}", self.network.api_vip()), "--disable-agent".to_owned()]
        } else {
            [format!("--load-balancer-pool={pool}-{pool}"), flags::NO_DISK_EVICTION.to_owned()]
        });
        master.start(host.command(&self.setting.program).into())?;
        until(START_LIMIT, async || {
            let config = Kubeconfig::read(&master.data().join("server/admin.kubeconfig"))?;
            let mut api = Api::new(Kubeconfig { host: host.address.to_string(), ..config });
            let nodes: Value = serde_json::from_slice(&api.get("/api/v1/nodes", REQUEST_TIMEOUT).await?)?;
            if !self.agents.is_empty() {
                ensure!(is_ready(&nodes["items"][0]), "the second cluster's node is not Ready");
                addresses::create_service(&mut api).await?;
            }
            Ok(())
        })
        .await?;
        sleep(ELECTION_TIME).await;
        Ok(Neighbour { master, host })
    }

    pub async fn remove_neighbour(&self, Neighbour { mut master, host }: Neighbour) -> Result<()> {
        master.kill().await?;
        host.set_plugged(false)?;
        if !self.agents.is_empty() {
            output(host.command(&self.setting.program).args(["halt", "--purge", "--data-dir"]).arg(master.data()))?;
        }
        Ok(std::fs::remove_dir_all(master.folder.join("data"))?)
    }
}
