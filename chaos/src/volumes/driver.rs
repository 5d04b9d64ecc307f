//! Runs the project's CSI test driver on all nodes. Its volumes can move between nodes, like those of a network storage system.

use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value as Json, json};
use testbed::{beside, until};
use tokio::process::{Child, Command};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{CALL_LIMIT, NODE_LIMIT};
use crate::cluster::{Api, Cluster, Member};

const NAME: &str = "disks.example";
pub const CLASS: &str = "disks";

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The running processes of the CSI test driver. They end when this value is dropped.
pub struct Driver {
    _kept: JoinSet<()>,
}

fn socket(agent: &Member) -> PathBuf {
    agent.data().join(format!("agent/kubelet/plugins/{NAME}/csi.sock"))
}

/// Runs a driver process as a DaemonSet would: it is restarted when it exits, or when a power cut of its node has removed its socket.
async fn keep(mut command: Command, socket: PathBuf) {
    let serves = || UnixStream::connect(&socket).is_ok();
    loop {
        let mut process = command.kill_on_drop(true).spawn();
        sleep(POLL_INTERVAL).await;
        while let Ok(Ok(None)) = process.as_mut().map(Child::try_wait)
            && serves()
        {
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn command(program: &Path, log: &Path) -> Result<Command> {
    let log = std::fs::File::create(log)?;
    let mut command = Command::new(program);
    command.stdin(Stdio::null()).stdout(log.try_clone()?);
    command.stderr(log);
    Ok(command)
}

/// Starts the CSI test driver, and waits until it is registered on all nodes.
pub async fn start(cluster: &Cluster) -> Result<Driver> {
    let program = beside("csi-driver")?;
    ensure!(program.is_file(), "{} is not built", program.display());
    let data = std::path::absolute(cluster.folder().join("disks"))?;
    std::fs::create_dir(&data)?;
    let mut api = cluster.api(0)?;
    create_class(&mut api).await?;
    let mut kept = JoinSet::new();
    for agent in &cluster.agents {
        let mut plugin = command(&program, &data.join(format!("{}.log", agent.name)))?;
        let registration = format!("agent/kubelet/plugins_registry/{NAME}-reg.sock");
        plugin.args(["plugin", NAME, &agent.name]).arg(&data);
        plugin.arg(socket(agent)).arg(agent.data().join(registration));
        kept.spawn(keep(plugin, socket(agent)));
    }
    let first = cluster.agents.first().context("a node")?;
    // A copy: the first master's own goes when that master is replaced.
    let kubeconfig = data.join("kubeconfig");
    std::fs::copy(cluster.members[0].data().join("server/admin.kubeconfig"), &kubeconfig)?;
    let mut controller = command(&program, &data.join("controller.log"))?;
    controller.args(["controller", NAME]).arg(socket(first));
    controller.arg(&kubeconfig);
    kept.spawn(keep(controller, socket(first)));
    for agent in &cluster.agents {
        let path = format!("/apis/storage.k8s.io/v1/csinodes/{}", agent.name);
        until(NODE_LIMIT, async || {
            let node: Json = serde_json::from_slice(&api.get(&path, CALL_LIMIT).await?)?;
            let drivers = node["spec"]["drivers"].to_string();
            ensure!(drivers.contains(NAME), "{} does not know it", agent.name);
            Ok(())
        })
        .await?;
    }
    Ok(Driver { _kept: kept })
}

async fn create_class(api: &mut Api) -> Result<()> {
    let driver = json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "CSIDriver", "metadata": {"name": NAME},
        "spec": {"attachRequired": true, "podInfoOnMount": true, "fsGroupPolicy": "File"},
    });
    let class = json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": CLASS},
        "provisioner": NAME,
    });
    for (resource, object) in [("csidrivers", driver), ("storageclasses", class)] {
        let path = format!("/apis/storage.k8s.io/v1/{resource}");
        let body = object.to_string();
        api.ok(hyper::Method::POST, &path, &body, CALL_LIMIT).await?;
    }
    Ok(())
}
