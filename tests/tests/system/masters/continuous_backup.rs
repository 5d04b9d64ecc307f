//! Tests the continuous backup of three masters: restoring to random points in time, and recovering from the loss of all masters under
//! load. Needs root.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use kube::config::{KubeConfigOptions, Kubeconfig};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{Rng, SeedableRng};
use serde_json::{Value, json};
use tests::{Certificates, Kubectl, Machine, Network, binary, contains, eventually, free_port, token, xebec};

use super::s3::command;
use super::seaweedfs::{HTTP_PORT, SeaweedFs};

fn until<T>(what: &str, attempt: impl FnMut() -> Result<T>) -> Result<T> {
    eventually(what, Duration::from_secs(120), attempt)
}

pub(crate) fn prepare(network: &Network, number: u8, name: &str, flags: &[&str]) -> Result<Machine> {
    let host = network.host(number)?;
    let mut all = vec!["--disable-agent".to_owned(), format!("--advertise-address={}", host.address)];
    all.extend(flags.iter().map(|flag| (*flag).to_owned()));
    Machine::prepare(binary()?, host, "server", name, &all)
}

pub(crate) fn start(master: &mut Machine) -> Result<Kubectl> {
    master.spawn()?;
    until("the master is ready", || xebec(&master.kubeconfig(), &["status", "--check=api"]))?;
    master.kubectl()
}

/// Starts three masters. Also returns a `--token=` flag with the cluster's server token.
pub(crate) fn three_masters(network: &Network, flags: &[&str]) -> Result<(Vec<Machine>, String)> {
    let mut first = prepare(network, 10, "master-0", flags)?;
    start(&mut first)?;
    let secret = token(&first.kubeconfig(), &["create", "--role=server"])?;
    let (join, secret) = (format!("--join=https://{}:6443", first.host.address), format!("--token={}", secret.trim()));
    let server_token = std::fs::read_to_string(first.data_dir().join("server/token"))?;
    let mut masters = vec![first];
    for number in 1..3 {
        let flags = [flags, &[join.as_str(), secret.as_str()]].concat();
        let mut master = prepare(network, 10 + number, &format!("master-{number}"), &flags)?;
        start(&mut master)?;
        masters.push(master);
    }
    await_backup(&masters[0])?;
    Ok((masters, format!("--token={}", server_token.trim())))
}

/// Waits until the cluster is healthy and its continuous backup has caught up. Returns the index of the master that is the leader.
pub(crate) fn await_backup(master: &Machine) -> Result<usize> {
    until("the backup has caught up", || {
        let status: Value = serde_json::from_str(&xebec(&master.kubeconfig(), &["status", "-o=json"])?)?;
        ensure!(status["continuousBackup"]["lagSeconds"] == 0.0, "{status}");
        (0..3).find(|at| status["masters"][at]["role"] == "leader").context("no leader")
    })
}

/// Returns the test's objects in full, with their UIDs, resource versions and the data of Secrets.
fn objects(kubectl: &Kubectl) -> Result<String> {
    until("the objects are read", || kubectl.run("get namespaces,secrets,configmaps -A -l drawn -o json"))
}

/// Creates a namespace with a ConfigMap that owns a Secret.
fn write(kubectl: &Kubectl, namespace: &str, step: usize) -> Result<()> {
    let apply = |kind: &str, name: &str, mut object: Value| {
        (object["apiVersion"], object["kind"]) = ("v1".into(), kind.into());
        object["metadata"]["name"] = name.into();
        object["metadata"]["labels"] = json!({"drawn": step.to_string()});
        kubectl.run_with(
            &format!("apply --server-side -n {namespace} -f - -o jsonpath={{.metadata.uid}}"),
            &object.to_string(),
        )
    };
    apply("Namespace", namespace, json!({}))?;
    let uid = apply("ConfigMap", "owner", json!({}))?;
    let owner =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": uid, "blockOwnerDeletion": true});
    let secret = json!({"metadata": {"ownerReferences": [owner]}, "stringData": {"k": "in plain text"}});
    apply("Secret", &format!("step-{step}"), secret).map(drop)
}

/// Checks that a restore to a random time has the objects of that time. `BACKUP_SEED` selects another random order.
#[test]
#[ignore = "slow"]
fn a_restore_to_a_random_moment_has_the_objects_of_that_moment() -> Result<()> {
    let mut random = StdRng::seed_from_u64(std::env::var("BACKUP_SEED").map_or(Ok(1), |seed| seed.parse())?);
    let (network, folder) = (Network::new()?, tempfile::tempdir()?);
    let flag = format!("--continuous-backup-dir={}", folder.path().display());
    let (mut masters, token) = three_masters(&network, &[&flag])?;
    let mut steps = ["namespace", "owner", "leader", "leader", "keys", "write"];
    steps.shuffle(&mut random);
    let (mut states, mut leader) = (Vec::new(), await_backup(&masters[0])?);
    for (number, step) in steps.into_iter().enumerate() {
        let kubectl = masters[random.random_range(0..3)].kubectl()?;
        let namespace = format!("n{}", random.random_range(0..2));
        until("the objects are written", || write(&kubectl, &namespace, number))?;
        // Each master has noted the time of the last change when it has responded.
        let seen: Result<BTreeSet<_>> = masters.iter_mut().map(|master| objects(&master.kubectl()?)).collect();
        states.push((Timestamp::now(), seen?));
        match step {
            "namespace" => drop(kubectl.run(&format!("delete namespace {namespace}"))?),
            "owner" => drop(kubectl.run(&format!("delete configmap owner -n {namespace} --cascade=foreground"))?),
            "keys" => drop(xebec(kubectl.kubeconfig(), &["secrets-encrypt", "rotate-keys"])?),
            "leader" => {
                masters[leader].kill()?;
                objects(&masters[(leader + 1) % 3].kubectl()?)?;
                start(&mut masters[leader])?;
                leader = await_backup(&masters[0])?;
            }
            _ => {}
        }
    }
    let create = |name: &str| format!("create configmap {name} -o jsonpath={{.metadata.resourceVersion}}");
    let newest: u64 = masters[0].kubectl()?.run(&create("last"))?.parse()?;
    await_backup(&masters[0])?;
    drop(masters);
    let list = || command("snapshot list", &[&flag], folder.path())?.ok();
    let listed = list()?;
    contains(&listed, "TIMELINE")?;
    let last = states.pop().context("no state")?;
    for (number, (time, expected)) in (20..).zip(states.choose_multiple(&mut random, 2).chain([&last])) {
        let mut copy = prepare(&network, number, "copy", &[&flag, &token])?;
        command(&format!("snapshot restore --to-time={time}"), &[&flag], &copy.data_dir().join("server/store"))?
            .ok()?;
        command("cluster restore --test-copy", &[&token], copy.data_dir())?.ok()?;
        let kubectl = start(&mut copy)?;
        let found = BTreeSet::from([objects(&kubectl)?]);
        ensure!(found == *expected, "{steps:?} at {time}: {found:?}, expected {expected:?}");
        ensure!(kubectl.run(&create("new"))?.parse::<u64>()? > newest);
    }
    ensure!(list()? == listed, "a copy has changed the backup");
    Ok(())
}

/// Creates numbered Secrets until the last strong reference to `running` is dropped. Returns the time at which each Secret's creation was
/// acknowledged.
#[tokio::main(flavor = "current_thread")]
async fn load(kubeconfig: Kubeconfig, running: Weak<()>) -> Result<Vec<Instant>> {
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let mut config = kube::Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await?;
    config.proxy_url = None;
    let secrets = kube::Api::<Secret>::namespaced(config.try_into()?, "default");
    let (mut acknowledged, options) = (Vec::new(), kube::api::PostParams::default());
    while running.strong_count() > 0 {
        let secret =
            json!({"metadata": {"name": acknowledged.len().to_string()}, "stringData": {"k": "v".repeat(1000)}});
        let secret = serde_json::from_value(secret)?;
        match tokio::time::timeout(Duration::from_secs(5), secrets.create(&options, &secret)).await {
            Ok(Ok(_)) => acknowledged.push(Instant::now()),
            // An earlier attempt has succeeded after its timeout.
            Ok(Err(kube::Error::Api(status))) if status.code == 409 => acknowledged.push(Instant::now()),
            _ => {}
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    Ok(acknowledged)
}

/// Waits until the backup in the S3 bucket includes a change that was made after this function was called.
fn await_upload(s3: &[&str], folder: &Path) -> Result<()> {
    let begun = Timestamp::now();
    until("the only timeline has some of the load", || {
        let listed = command("snapshot list", s3, folder)?.ok()?;
        let row: Vec<_> = listed.lines().last().unwrap_or_default().split_whitespace().collect();
        ensure!(row[0] == "1" && row[2].parse::<Timestamp>()? > begun, "{listed}");
        Ok(())
    })
}

/// Checks that the cluster is restored from the bucket after all masters were destroyed under load, and prints how many seconds of writes
/// were lost. `BACKUP_WRITES` delays the loss until that many Secrets exist.
#[test]
fn cluster_is_restored_from_the_bucket_after_all_masters_are_destroyed_under_load() -> Result<()> {
    let Some(weed) = SeaweedFs::program()? else {
        return Ok(());
    };
    let (network, storage) = (Network::new()?, tempfile::tempdir()?);
    Certificates::write(storage.path())?;
    let _seaweed = SeaweedFs::start(&weed, storage.path(), free_port()?)?;
    let s3 = format!(
        "--etcd-s3 --etcd-s3-endpoint=http://{}:{HTTP_PORT} --etcd-s3-bucket=backups --etcd-s3-access-key=access --etcd-s3-secret-key=secret",
        network.address(1)
    );
    let s3: Vec<_> = s3.split(' ').collect();
    let flags = [&s3[..], &["--continuous-backup"]].concat();
    let (mut masters, token) = three_masters(&network, &flags)?;
    let leader = await_backup(&masters[0])?;
    masters[leader].kill()?;
    let kubectl = start(&mut masters[leader])?;
    xebec(kubectl.kubeconfig(), &["secrets-encrypt", "rotate-keys"])?;
    let kubeconfig = Kubeconfig::read_from(kubectl.kubeconfig())?;
    let running = Arc::new(());
    let weak = Arc::downgrade(&running);
    let load = std::thread::spawn(move || load(kubeconfig, weak));
    until("the load runs", || kubectl.run("get secret 0"))?;
    await_upload(&s3, storage.path())?;
    let writes = std::env::var("BACKUP_WRITES").unwrap_or_else(|_| "0".to_owned());
    until("the load goes on", || kubectl.run(&format!("get secret {writes}")))?;
    masters.iter_mut().try_for_each(Machine::kill)?;
    let destroyed = Instant::now();
    drop(running);
    let acknowledged = load.join().ok().context("the load has panicked")??;
    drop(masters);

    // This master joined after the first snapshot.
    let mut new = prepare(&network, 20, "master-2", &flags)?;
    contains(&command("cluster restore --replace --to-time=latest", &s3, new.data_dir())?.stderr, "--token")?;
    command(&format!("cluster restore --replace --to-time=latest {token}"), &s3, new.data_dir())?.ok()?;
    let kubectl = start(&mut new)?;
    let names = kubectl.run("get secrets -o jsonpath={.items[*].metadata.name}")?;
    let found: BTreeSet<usize> = names.split(' ').map(str::parse).collect::<Result<_, _>>()?;
    ensure!(found.iter().copied().eq(0..found.len()), "{found:?}");
    contains(&kubectl.run("get secret 0 -o jsonpath={.data.k}")?, "dnZ2")?;
    let lost = acknowledged.get(found.len()).map_or(Duration::ZERO, |first| destroyed - *first);
    let length = destroyed - acknowledged[0];
    println!("restored {} of {} writes in {length:.1?}; lost the last {lost:.1?}", found.len(), acknowledged.len());
    await_backup(&new)?;
    contains(&command("snapshot list", &s3, new.data_dir())?.ok()?, "\n 2 ")
}
