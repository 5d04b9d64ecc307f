//! The upgrade scenario. Masters and real nodes are upgraded to the newer binary and rolled back, one at a time, and the leading master is
//! killed while the masters' versions differ. Between upgrade and rollback, the cluster's Kubernetes version is raised and lowered. The
//! containers and the clients of their Service must not be disrupted.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use features::KubernetesVersion;
use hyper::Method;
use serde_json::json;
use testbed::{Random, until};
use tokio::time::sleep;

use crate::check::{Findings, Verdict};
use crate::cluster::Cluster;
use crate::failover::leading;
use crate::faults::Nemesis;
use crate::rollout::{self, requests::Clients, workload};
use crate::volumes::nothing_is_mounted;

const PODS: usize = 4;
const LIMIT: Duration = Duration::from_secs(120);
/// How long the clients run after each machine's restart in an upgrade, so that they meet every mixture of old and new versions.
const BETWEEN: Duration = Duration::from_secs(3);

/// The workload of an upgrade test: real pods behind a Service, and the clients of that Service.
pub struct Containers {
    /// The folder in which each container records its start.
    starts: PathBuf,
    pods: Vec<String>,
    clients: Clients,
}

impl Containers {
    pub async fn start(cluster: &Cluster) -> Result<Self> {
        let starts = std::path::absolute(cluster.folder().join("starts"))?;
        std::fs::create_dir(&starts)?;
        let mut api = cluster.api(0)?;
        workload::create(&mut api, &starts, PODS).await?;
        workload::await_done(&mut api, PODS, LIMIT).await?;
        let pods = workload::await_gone(&mut api, PODS, LIMIT).await?;
        let hosts = rollout::clients(cluster)?;
        let clients = tokio::task::spawn_blocking(|| Clients::start(hosts)).await??;
        Ok(Self { starts, pods, clients })
    }

    /// Ends the workload of the upgrade test. It checks that no container was restarted or replaced and that the Service's clients lost no
    /// request, and then has the agents remove the containers.
    pub async fn end(self, cluster: &Cluster) -> Result<Verdict> {
        let tally = self.clients.take();
        drop(self.clients);
        let mut findings = Findings::default();
        findings.looked_at = tally.requests;
        for (at, address, why) in tally.told {
            findings.add(|| {
                format!("{:.1?} before the end {address} lost a request, one of {}: {why}", at.elapsed(), tally.lost)
            });
        }
        for (pod, starts) in rollout::read(&self.starts)? {
            if starts.len() != 1 || !self.pods.contains(&pod) {
                findings.add(|| format!("the pod {pod} is new, or has started again: {starts:?}"));
            }
        }
        let mut api = cluster.api(0)?;
        workload::change(&mut api, 0, None).await?;
        let removed = until(LIMIT, async || {
            workload::await_gone(&mut api, 0, Duration::ZERO).await?;
            cluster.agents.iter().try_for_each(|agent| nothing_is_mounted(&agent.data()))
        });
        if let Err(error) = removed.await {
            findings.add(|| format!("the older agents do not remove the pods: {error:#}"));
        }
        Ok(findings.finish(
            "containers",
            "no container restarts, their Service loses no request, and the older agents can remove them afterwards",
        ))
    }
}

/// Repeatedly upgrades the cluster and rolls it back, until `length` has passed. It does so at least once.
pub async fn there_and_back(nemesis: &Nemesis, cluster: &mut Cluster, length: Duration, seed: u64) -> Result<()> {
    let mut random = Random::new(seed);
    loop {
        change_all(nemesis, cluster, true, &mut random).await?;
        raise_and_lower(nemesis, cluster).await?;
        change_all(nemesis, cluster, false, &mut random).await?;
        if nemesis.start.elapsed() >= length {
            return Ok(());
        }
    }
}

/// Raises the cluster's Kubernetes version and lowers it again. In between, it checks that the downgrade is rejected while an object exists
/// that only the higher version has.
async fn raise_and_lower(nemesis: &Nemesis, cluster: &Cluster) -> Result<()> {
    const TEMPLATES: &str = "/api/v1/namespaces/default/podtemplates";
    let go_to = async |version: KubernetesVersion| {
        let (begin, version) = (nemesis.start.elapsed(), version.to_string());
        let line = ["cluster", "kubernetes-version", &version];
        cluster.xebec(0, &line).await?;
        nemesis.note(begin, format!("Kubernetes {version}"));
        sleep(BETWEEN).await;
        anyhow::Ok(())
    };
    // The last node may not have reported its new program yet.
    until(LIMIT, async || {
        let version = KubernetesVersion::V1_38.to_string();
        let line = ["cluster", "kubernetes-version", &version, "--dry-run"];
        cluster.xebec(0, &line).await
    })
    .await?;
    go_to(KubernetesVersion::V1_38).await?;
    let mut api = cluster.api(0)?;
    let spec =
        json!({"containers": [{"name": "c", "image": "i"}], "volumes": [{"name": "v", "emptyDir": {"mode": 0o700}}]});
    let template = json!({"metadata": {"name": "obstacle"}, "template": {"spec": spec}});
    api.ok(Method::POST, TEMPLATES, &template.to_string(), LIMIT).await?;
    let rejection = go_to(KubernetesVersion::V1_37).await.err();
    let rejection = rejection.context("the mode of an emptyDir did not stop the lowering")?;
    let said = format!("{rejection:#}");
    ensure!(said.contains("PodTemplate default/obstacle"), "{said}");
    api.ok(Method::DELETE, &format!("{TEMPLATES}/obstacle"), "", LIMIT).await?;
    go_to(KubernetesVersion::V1_37).await
}

async fn change_all(nemesis: &Nemesis, cluster: &mut Cluster, newer: bool, random: &mut Random) -> Result<()> {
    let masters = cluster.members.len();
    let mut hosts: Vec<usize> = (0..masters + cluster.agents.len()).collect();
    random.shuffle(&mut hosts);
    let kill_after = hosts.iter().filter(|host| **host < masters).nth(random.index(masters.max(2) - 1));
    let way = if newer { "upgrade" } else { "way back" };
    for host in &hosts {
        let begin = nemesis.start.elapsed();
        let name = cluster.restart(*host, newer, LIMIT).await?;
        nemesis.note(begin, format!("{way} of {name}"));
        sleep(BETWEEN).await;
        if Some(host) == kill_after {
            let (leader, begin) = (leading(cluster).await?, nemesis.start.elapsed());
            cluster.members[leader].kill().await?;
            sleep(BETWEEN).await;
            cluster.start_member(leader)?;
            cluster.await_response(leader, LIMIT).await?;
            nemesis.note(begin, format!("kill leader [{leader}]"));
        }
    }
    Ok(())
}
