//! Runs the testbed's probe beside the faults of `chaos run`, with the kubeconfig and the `xebec status` of the first master.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use testbed::probe::{Nodes, Probe, Prober};
use tokio::time::sleep;

use crate::cluster::{Cluster, Level};
use crate::failover::node::FAKE;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub fn start(cluster: &Cluster, program: &Path) -> Result<Prober> {
    let data = cluster.members[0].data();
    let kubeconfig = data.join("server/admin.kubeconfig");
    let mut status = cluster.network.hosts[0].command(program);
    status.args(["status", "--output=json", "--data-dir"]).arg(data).arg("--kubeconfig").arg(&kubeconfig);
    let nodes = match cluster.level() {
        Level::Nodes => Nodes::Real { tolerations: Vec::new() },
        _ => Nodes::Fake { label: FAKE },
    };
    Ok(Prober::start(Probe::new(&kubeconfig, status, nodes)?))
}

/// Returns whether the probe passes and status is green in time. Call it when all is healed.
pub async fn settles(cluster: &mut Cluster, prober: &Prober) -> Result<bool> {
    prober.set_healed(true);
    let has_settled = verdict(cluster, prober).await;
    prober.set_healed(false);
    has_settled
}

/// Waits until the rule accepts or rejects the cluster's present state. Processes that exit are restarted meanwhile.
pub async fn verdict(cluster: &mut Cluster, prober: &Prober) -> Result<bool> {
    loop {
        if let Some(holds) = prober.verdict() {
            return Ok(holds);
        }
        cluster.start_all()?;
        sleep(POLL_INTERVAL).await;
    }
}
