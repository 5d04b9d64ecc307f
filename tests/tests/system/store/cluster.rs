//! Tests of three members of the store with etcd's own client: etcdctl against `xebec store`, including `kill -9`.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{StoreCluster, eventually};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn cluster_of_three_keeps_serving_when_a_member_is_killed_or_the_membership_changes() -> Result<()> {
    let mut cluster = StoreCluster::bootstrap(&[])?;
    for at in 0..3 {
        cluster.etcdctl(&[at], &format!("put k{at} v{at}"))?;
        for reader in 0..3 {
            let printed = cluster.etcdctl(&[reader], &format!("get k{at} --print-value-only"))?;
            ensure!(printed.trim() == format!("v{at}"), "{printed:?}");
        }
    }
    let names = cluster.list(1)?;
    let member = |name: &str| (name.to_owned(), "false".to_owned());
    ensure!(names == BTreeSet::from(["m0", "m1", "m2"].map(member)), "{names:?}");
    cluster.check_hashes(&[0, 1, 2])?;

    let killed = cluster.leader(&[0, 1, 2])?;
    let left: Vec<usize> = (0..3).filter(|at| *at != killed).collect();
    cluster.kill(killed)?;
    cluster.etcdctl(&left[..1], "put after kill")?;
    let leader = cluster.leader(&left)?;
    cluster.start(killed)?;
    cluster.await_response(&[killed])?;
    let printed = cluster.etcdctl(&[killed], "get after --print-value-only")?;
    ensure!(printed.trim() == "kill", "{printed:?}");

    let id = cluster.id(killed)?;
    cluster.etcdctl(&[leader], &format!("move-leader {id}"))?;
    ensure!(cluster.leader(&[0, 1, 2])? == killed);

    let fourth = cluster.add("m3", vec!["--initial-cluster-state=existing".to_owned()])?;
    let peer = cluster.members[fourth].peer.clone();
    let printed = cluster.etcdctl(&[leader], &format!("member add m3 --peer-urls={peer}"))?;
    let printed = printed.lines().find_map(|line| line.strip_prefix("ETCD_INITIAL_CLUSTER="));
    let initial = printed.context("what to start it with")?.trim_matches('"');
    let flag = format!("--initial-cluster={initial}");
    cluster.members[fourth].flags.push(flag);
    cluster.start(fourth)?;
    cluster.await_response(&[fourth])?;
    eventually("it is known by its name", WAIT_TIMEOUT, || {
        let list = cluster.list(leader)?;
        ensure!(list.contains(&member("m3")), "{list:?}");
        Ok(())
    })?;
    cluster.check_hashes(&[0, 1, 2, 3])?;

    let id = cluster.id(killed)?;
    cluster.etcdctl(&[fourth], &format!("member remove {id}"))?;
    let mut process = cluster.members[killed].process.take().context("it runs")?;
    let status = eventually("the removed member ends", WAIT_TIMEOUT, || process.ended()?.context("it still runs"))?;
    ensure!(status.success(), "{status}");
    cluster.etcdctl(&[fourth], "put last word")?;
    cluster.check_hashes(&[left[0], left[1], fourth])
}

#[test]
fn watch_at_the_gateway_that_requires_a_leader_ends_without_one() -> Result<()> {
    let mut cluster = StoreCluster::bootstrap(&[])?;
    let request = tests::Curl::new(format!("{}/v3/watch", cluster.endpoints(&[0])));
    let mut watch = request
        .header("Grpc-Metadata-hasleader", "true")
        .args(["--data", r#"{"create_request":{"key":"dw=="}}"#])
        .stream()?;
    watch.says("created", WAIT_TIMEOUT)?;
    cluster.kill(1)?;
    cluster.kill(2)?;
    watch.says("etcdserver: no leader", WAIT_TIMEOUT)
}
