//! Tests of a store whose members run this build and the last release.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use tests::{StoreCluster, eventually, output, released};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const ALL: [usize; 3] = [0, 1, 2];
/// The member that runs the last release.
const OLD: usize = 0;
/// The member that runs this build, and is the only other voter while the third is down.
const NEW: usize = 1;
const THIRD: usize = 2;

fn start_released(cluster: &mut StoreCluster, at: usize, program: &Path) -> Result<()> {
    let mut command = Command::new(program);
    command.arg("store");
    cluster.start_with(at, command)
}

fn term(cluster: &StoreCluster, at: usize) -> Result<u64> {
    let status: serde_json::Value = serde_json::from_str(&cluster.etcdctl(&[at], "endpoint status -w json")?)?;
    status[0]["Status"]["raftTerm"].as_u64().ok_or_else(|| anyhow::anyhow!("no term in {status}"))
}

fn move_leader(cluster: &StoreCluster, among: &[usize], to: usize) -> Result<()> {
    let id = cluster.id(to)?;
    eventually("the leadership moves", WAIT_TIMEOUT, || {
        cluster.etcdctl(&[cluster.leader(among)?], &format!("move-leader {id}"))?;
        ensure!(cluster.leader(among)? == to, "another member leads");
        Ok(())
    })
}

/// The election timeout is long, so that the leader's lease outlasts each step. A voter that loses the mark of a transfer rejects
/// the vote, and the election then takes another term.
#[test]
fn this_build_and_the_last_release_elect_each_other() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let Some(program) = released(&directory)? else {
        return Ok(());
    };
    let mut cluster = StoreCluster::bootstrap(&["--election-timeout=4000"])?;
    move_leader(&cluster, &ALL, THIRD)?;
    cluster.kill(OLD)?;
    start_released(&mut cluster, OLD, &program)?;
    cluster.await_response(&ALL)?;
    cluster.kill(THIRD)?;
    cluster.etcdctl(&[OLD], "put after failover")?;
    let first = cluster.leader(&[OLD, NEW])?;
    let before = term(&cluster, first)?;
    for to in [OLD + NEW - first, first] {
        move_leader(&cluster, &[OLD, NEW], to)?;
        cluster.etcdctl(&[OLD + NEW - to], &format!("put led-by {to}"))?;
    }
    ensure!(term(&cluster, first)? == before + 2, "an election was repeated");

    // The voter with the higher id wins a failover, so the two members exchange their versions.
    cluster.start(THIRD)?;
    cluster.await_response(&ALL)?;
    move_leader(&cluster, &ALL, THIRD)?;
    cluster.kill(OLD)?;
    cluster.kill(NEW)?;
    cluster.start(OLD)?;
    start_released(&mut cluster, NEW, &program)?;
    cluster.await_response(&ALL)?;
    move_leader(&cluster, &ALL, THIRD)?;
    cluster.await_response(&ALL)?;
    cluster.kill(THIRD)?;
    cluster.etcdctl(&[NEW], "put after exchange")?;
    cluster.check_hashes(&[OLD, NEW])
}

#[test]
fn this_build_and_the_last_release_copy_their_state_to_each_other() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let Some(program) = released(&directory)? else {
        return Ok(());
    };
    let mut cluster = StoreCluster::bootstrap(&[])?;
    for at in [OLD, THIRD] {
        cluster.kill(at)?;
    }
    start_released(&mut cluster, OLD, &program)?;
    cluster.await_response(&[OLD, NEW])?;
    // More than the log keeps.
    let value = "v".repeat(1 << 20);
    let ctl = cluster.ctls(&[NEW])?.remove(0);
    for _ in 0..80 {
        ctl.run("--command-timeout=20s put large", &value)?.ok()?;
    }
    let saved = directory.path().join("third");
    output(Command::new("cp").arg("-a").arg(cluster.data(THIRD)).arg(&saved))?;

    move_leader(&cluster, &[OLD, NEW], OLD)?;
    cluster.start(THIRD)?;
    cluster.check_hashes(&ALL)?;
    ensure!(cluster.data(THIRD).join("state.1").exists(), "this build needed no copy");

    cluster.kill(THIRD)?;
    std::fs::remove_dir_all(cluster.data(THIRD))?;
    std::fs::rename(saved, cluster.data(THIRD))?;
    move_leader(&cluster, &[OLD, NEW], NEW)?;
    start_released(&mut cluster, THIRD, &program)?;
    cluster.check_hashes(&ALL)?;
    ensure!(cluster.data(THIRD).join("state.1").exists(), "the release needed no copy");
    Ok(())
}
