//! Tests that routine work does not depose the leader of members that have a fifth of a core each.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use base64::Engine;
use etcd_client::{PutOptions, Txn, TxnOp};
use http::header::CONTENT_TYPE;
use http::{Method, Request};
use kube::config::{KubeConfigOptions, Kubeconfig};
use tests::{Machine, Network, StoreCluster, cap_cpu, eventually, eventually_async, token, xebec};
use tokio::task::JoinSet;

const CPU_PERCENT: u32 = 20;
const OVERLOAD: Duration = Duration::from_secs(300);
const WAIT_TIMEOUT: Duration = Duration::from_secs(300);
/// The history fills a third of this quota, so that old revisions are compacted early after every 100 MB or so.
const FLAGS: [&str; 3] = ["--disable-agent", "--quota-backend-bytes=400000000", "--history-max-size=128Mi"];
const WRITERS: usize = 150;
const OBJECT_BYTES: usize = 100_000;

fn three_masters(network: &Network) -> Result<Vec<Machine>> {
    let mut flags = Vec::from(FLAGS.map(str::to_owned));
    let mut masters = Vec::new();
    for number in 1..=3 {
        let master = Machine::start(network.host(10 + number)?, "server", &format!("master-{number}"), &flags)?;
        eventually("the master is ready", WAIT_TIMEOUT, || xebec(&master.kubeconfig(), &["status", "--check=api"]))?;
        if masters.is_empty() {
            let secret = token(&master.kubeconfig(), &["create", "--role=server"])?;
            flags
                .extend([format!("--join=https://{}:6443", master.host.address), format!("--token={}", secret.trim())]);
        }
        masters.push(master);
    }
    Ok(masters)
}

async fn client(master: &Machine) -> Result<kube::Client> {
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let kubeconfig = Kubeconfig::read_from(master.kubeconfig())?;
    let config = kube::Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await?;
    Ok(kube::Client::try_from(config)?)
}

async fn call(client: &kube::Client, method: Method, path: &str, body: String) -> Result<String> {
    let request = Request::builder().method(method).uri(path).header(CONTENT_TYPE, "application/json");
    Ok(client.request_text(request.body(body.into_bytes())?).await?)
}

/// Returns the value of one of the store's metrics.
async fn metric(client: &kube::Client, name: &str) -> Result<u64> {
    let read = || call(client, Method::GET, "/metrics?component=store", String::new());
    let page = eventually_async("the master responds", WAIT_TIMEOUT, read).await?;
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    Ok(value.with_context(|| format!("no metric {name}"))?.parse()?)
}

/// Replaces one large ConfigMap over and over.
async fn keep_writing(client: kube::Client, number: usize) {
    const PATH: &str = "/api/v1/namespaces/default/configmaps";
    let mut noise = vec![0; OBJECT_BYTES / 4 * 3];
    rand::fill(&mut noise[..]);
    let noise = base64::engine::general_purpose::STANDARD.encode(noise);
    for version in 0_u64.. {
        let object = format!(r#"{{"metadata": {{"name": "w{number}"}}, "data": {{"a": "{noise}{version}"}}}}"#);
        if call(&client, Method::PUT, &format!("{PATH}/w{number}"), object.clone()).await.is_err() {
            // It does not exist yet, or the master is overloaded.
            let _ = call(&client, Method::POST, PATH, object).await;
        }
    }
}

/// Returns how often the masters have logged a new term or leader.
fn elections(masters: &[Machine]) -> Result<usize> {
    let count = |master: &Machine| Ok(std::fs::read_to_string(master.log())?.matches("Raft leader").count());
    masters.iter().map(count).sum()
}

/// self-repair.md: "Routine work causes no election".
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overload_with_early_compactions_and_a_purge_of_the_history_cause_no_election() -> Result<()> {
    let network = Network::new()?;
    let masters = three_masters(&network)?;
    let clients = futures::future::try_join_all(masters.iter().map(client)).await?;
    let mut writers = JoinSet::new();
    for (number, client) in clients.iter().cycle().take(WRITERS).enumerate() {
        writers.spawn(keep_writing(client.clone(), number));
    }
    let compacted = || metric(&clients[0], "etcd_debugging_mvcc_compact_revision");
    eventually_async("the history is full", WAIT_TIMEOUT, || async {
        let used = metric(&clients[0], "etcd_mvcc_db_total_size_in_use_in_bytes").await?;
        ensure!(used > 250_000_000, "{used} bytes are in use");
        Ok(())
    })
    .await?;
    for master in &masters {
        cap_cpu(master.process.as_ref().context("it runs")?.pid(), CPU_PERCENT)?;
    }

    let before = elections(&masters)?;
    let began = Instant::now();
    let mut compactions = BTreeSet::from([compacted().await?]);
    while began.elapsed() < OVERLOAD {
        tokio::time::sleep(Duration::from_secs(5)).await;
        compactions.insert(compacted().await?);
        ensure!(elections(&masters)? == before, "an election after {:?} of overload", began.elapsed());
    }
    // The API server's own compaction is due at most once meanwhile.
    ensure!(compactions.len() > 2, "too few compactions: {compactions:?}");
    writers.shutdown().await;

    let purged = xebec(&masters[0].kubeconfig(), &["history", "-A", "--purge", "--yes"])?;
    eprintln!("compacted to {compactions:?}; {purged}");
    for client in &clients {
        call(client, Method::GET, "/api/v1/namespaces/default", String::new()).await?;
    }
    ensure!(elections(&masters)? == before, "an election during the purge");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoking_a_watched_lease_with_100000_keys_causes_no_election() -> Result<()> {
    const ALL: [usize; 3] = [0, 1, 2];
    let cluster = StoreCluster::bootstrap(&[])?;
    let mut client = etcd_client::Client::connect([cluster.endpoints(&[cluster.leader(&ALL)?])], None).await?;
    let lease = client.lease_grant(3600, None).await?.id();
    for batch in 0..1000 {
        let put = |key| TxnOp::put(format!("leased/{batch}/{key}"), "value", Some(PutOptions::new().with_lease(lease)));
        client.txn(Txn::new().and_then(Vec::from_iter((0..100).map(put)))).await?;
    }
    let _watch = client.watch("leased/", Some(etcd_client::WatchOptions::new().with_prefix())).await?;
    for member in &cluster.members {
        cap_cpu(member.process.as_ref().context("it runs")?.pid(), CPU_PERCENT)?;
    }
    let before = client.status().await?.raft_term();
    // The call may time out, and the lease goes all the same.
    let _ = client.lease_revoke(lease).await;
    for at in ALL {
        eventually("the keys are gone", WAIT_TIMEOUT, || {
            let found = cluster.etcdctl(&[at], "get leased/0/0")?;
            ensure!(found.trim().is_empty(), "{found}");
            Ok(())
        })?;
    }
    // This pushes the events out of the members' memory.
    cluster.etcdctl(&ALL, "put after revoking")?;
    cluster.check_hashes(&ALL)?;
    ensure!(client.status().await?.raft_term() == before, "there was an election");
    Ok(())
}
