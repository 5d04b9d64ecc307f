//! Runs the procedures of docs/datastore/README.md for a store that is corrupt or has lost its quorum, with three members of `xebec store`.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use tests::{Curl, StoreCluster, contains, eventually};

/// The timeout for one step on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn corrupt_member_is_replaced_and_a_survivor_recovers_from_a_lost_quorum() -> Result<()> {
    let mut cluster = StoreCluster::bootstrap(&["--initial-corrupt-check", "--corrupt-check-time=1s"])?;
    cluster.etcdctl(&[0], "put kept before")?;
    replace_the_corrupt(&mut cluster)?;
    leave_the_lost(&mut cluster)
}

/// Removes the member that the CORRUPT alarm names, and adds it back with empty data.
fn replace_the_corrupt(cluster: &mut StoreCluster) -> Result<()> {
    let corrupt = (0..3).find(|at| cluster.leader(&[0, 1, 2]).is_ok_and(|leader| leader != *at));
    let corrupt = corrupt.context("two do not lead")?;
    let others: Vec<usize> = (0..3).filter(|at| *at != corrupt).collect();
    let id = cluster.id(corrupt)?;
    raise_corrupt(cluster, others[0], &id)?;
    let refused = cluster.etcdctl(&others, "get kept");
    let refused = refused.err().context("a corrupt cluster answers")?;
    contains(&format!("{refused:#}"), "etcdserver: corrupt cluster")?;
    contains(&cluster.etcdctl(&others, "alarm list")?, "alarm:CORRUPT")?;

    cluster.kill(corrupt)?;
    cluster.etcdctl(&others, &format!("member remove {id}"))?;
    std::fs::remove_dir_all(cluster.data(corrupt))?;
    let (name, peer) = (cluster.members[corrupt].name.clone(), cluster.members[corrupt].peer.clone());
    cluster.etcdctl(&others, &format!("member add {name} --peer-urls={peer}"))?;
    let flags = &mut cluster.members[corrupt].flags;
    flags.push("--initial-cluster-state=existing".to_owned());
    cluster.start(corrupt)?;
    cluster.etcdctl(&others, "alarm disarm")?;
    cluster.await_response(&[0, 1, 2])?;
    let kept = cluster.etcdctl(&[corrupt], "get kept --print-value-only")?;
    ensure!(kept == "before\n", "{kept:?}");
    eventually("the members hold the same", WAIT_TIMEOUT, || cluster.check_hashes(&[0, 1, 2]))
}

/// Raises the CORRUPT alarm for a member, as the leader does when that member's hash differs from its own.
fn raise_corrupt(cluster: &StoreCluster, at: usize, id: &str) -> Result<()> {
    let body = json!({
        "action": "ACTIVATE",
        "memberID": u64::from_str_radix(id, 16)?.to_string(),
        "alarm": "CORRUPT",
    });
    let url = format!("{}/v3/maintenance/alarm", cluster.members[at].client);
    contains(&Curl::new(url).post(body).ok()?, "CORRUPT")
}

/// Checks that after two of three members are lost, the third continues alone when it is started with `--force-new-cluster`. Its later
/// starts work with or without that flag.
fn leave_the_lost(cluster: &mut StoreCluster) -> Result<()> {
    cluster.etcdctl(&[1], "put kept until")?;
    // What it has not heard of cannot be kept.
    contains(&cluster.etcdctl(&[0], "get kept")?, "until")?;
    for at in 0..3 {
        cluster.kill(at)?;
    }
    cluster.members[0].flags.push("--force-new-cluster=true".to_owned());
    cluster.start(0)?;
    cluster.await_response(&[0])?;
    let kept = cluster.etcdctl(&[0], "get kept --print-value-only")?;
    ensure!(kept == "until\n", "{kept:?}");
    cluster.etcdctl(&[0], "put kept after")?;
    ensure!(cluster.list(0)?.len() == 1, "{:?}", cluster.list(0));

    // The flag may stay, and may go.
    for flag in ["--force-new-cluster=1", "--force-new-cluster=false"] {
        cluster.kill(0)?;
        cluster.members[0].flags.push(flag.to_owned());
        cluster.start(0)?;
        cluster.await_response(&[0])?;
        let kept = cluster.etcdctl(&[0], "get kept --print-value-only")?;
        ensure!(kept == "after\n", "{flag}: {kept:?}");
        ensure!(cluster.list(0)?.len() == 1, "{:?}", cluster.list(0));
    }
    Ok(())
}
