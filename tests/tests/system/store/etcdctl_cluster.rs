//! Tests etcdctl 3.4 and 3.5 against a cluster of three `xebec store` members: leaders that die under locks and elections, backups that
//! become clusters, and members without a leader.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use tests::{Background, StoreCluster, binary, eventually, run};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const ALL: [usize; 3] = [0, 1, 2];

/// Checks that a lock and an election that clients hold through a surviving member stay held when the Raft leader dies, and afterwards pass
/// to the next waiters in order.
#[test]
fn locks_and_elections_survive_the_loss_of_the_raft_leader() -> Result<()> {
    let mut cluster = StoreCluster::bootstrap(&[])?;
    let leader = cluster.leader(&ALL)?;
    let followers: Vec<usize> = ALL.into_iter().filter(|at| *at != leader).collect();
    let (mut held, mut waiting) = (Vec::new(), Vec::new());
    for (number, ctl) in cluster.ctls(&followers)?.iter().enumerate() {
        let start = |arguments: String| Background::start(&mut ctl.command(&arguments));
        let mut lock = start(format!("lock l{number}"))?;
        lock.says(&format!("l{number}/"), WAIT_TIMEOUT)?;
        waiting.push((start(format!("lock l{number} echo mine now"))?, "mine now"));
        let mut elect = start(format!("elect e{number} one"))?;
        elect.says("one", WAIT_TIMEOUT)?;
        waiting.push((start(format!("elect e{number} two"))?, "two"));
        eventually("two are in line", WAIT_TIMEOUT, || {
            for name in ["l", "e"] {
                let keys = ctl.ok(&format!("get --prefix {name}{number}/ --keys-only"))?;
                ensure!(keys.split_whitespace().count() == 2, "{keys}");
            }
            Ok(())
        })?;
        held.extend([lock, elect]);
    }
    cluster.kill(leader)?;
    cluster.await_response(&followers)?;
    for (second, expect) in &mut waiting {
        let printed = second.so_far();
        let both = printed.iter().any(|line| line.contains(*expect));
        ensure!(!both, "two hold it at once: {printed:?}");
    }
    held.iter_mut().try_for_each(Background::interrupt)?;
    for (second, expect) in &mut waiting {
        second.says(expect, WAIT_TIMEOUT)?;
    }
    cluster.start(leader)?;
    cluster.await_response(&[leader])?;
    cluster.check_hashes(&ALL)
}

/// A backup is restored as a cluster of three, with the same data and new ids.
#[test]
fn backup_is_restored_as_a_cluster_of_three_members() -> Result<()> {
    let cluster = StoreCluster::bootstrap(&[])?;
    cluster.etcdctl(&[1], "put kept yes")?;
    cluster.etcdctl(&[2], "put gone no")?;
    cluster.etcdctl(&[0], "del gone")?;
    let mut files = Vec::new();
    for (number, ctl) in cluster.ctls(&[1])?.iter().enumerate() {
        let file = cluster.directory().join(format!("backup{number}"));
        ctl.ok(&format!("snapshot save {}", file.display()))?;
        files.push(file);
    }
    let old = cluster.id(0)?;
    drop_processes(cluster, |mut restored| {
        let peers = restored.members.iter();
        let initial = peers.map(|member| format!("{}={}", member.name, member.peer));
        let initial = initial.collect::<Vec<_>>().join(",");
        for at in ALL {
            let data = restored.data(at);
            std::fs::remove_dir_all(&data)?;
            let member = &restored.members[at];
            let mut restore = Command::new(binary()?);
            restore
                .args(["snapshot", "restore", "--name", &member.name])
                .arg(&files[1])
                .arg(format!("--data-dir={}", data.display()))
                .arg(format!("--initial-cluster={initial}"))
                .arg(format!("--initial-advertise-peer-urls={}", member.peer));
            run(&mut restore, "")?.ok()?;
        }
        ALL.into_iter().try_for_each(|at| restored.start(at))?;
        restored.await_response(&ALL)?;
        for ctl in restored.ctls(&[2])? {
            ctl.check("get kept", "", "kept\nyes\n")?;
            ctl.check("get gone", "", "")?;
        }
        ensure!(restored.id(0)? != old, "a restored member is another");
        restored.etcdctl(&[0], "put after restore")?;
        restored.check_hashes(&ALL)
    })
}

/// Kills all members, and then calls `then` with the cluster, which still holds the members' URLs and flags.
fn drop_processes(mut cluster: StoreCluster, then: impl FnOnce(StoreCluster) -> Result<()>) -> Result<()> {
    ALL.into_iter().try_for_each(|at| cluster.kill(at))?;
    then(cluster)
}

/// Checks that etcdctl's cluster-wide commands work: inspecting and comparing the members, moving the leader, and measuring the cluster as
/// a whole.
#[test]
fn etcdctl_cluster_wide_commands_cover_all_members() -> Result<()> {
    let cluster = StoreCluster::bootstrap(&["--corrupt-check-time=1s"])?;
    for ctl in cluster.ctls(&ALL)? {
        ctl.ok("put a 1")?;
        let status = ctl.ok("endpoint status")?;
        ensure!(status.lines().count() == 3, "{status}");
        ensure!(status.matches(", true, false, ").count() == 1, "one leads: {status}");
        for format in ["simple", "json", "table", "fields"] {
            ctl.ok(&format!("endpoint status --cluster -w {format}"))?;
            ctl.ok(&format!("member list -w {format}"))?;
        }
        cluster.check_hashes(&ALL)?;
        let printed = ctl.ok("defrag --cluster")?;
        ensure!(printed.matches("Finished defragmenting").count() == 3, "{printed}");
        let leader = cluster.leader(&ALL)?;
        let next = (leader + 1) % 3;
        let ctl_there = ctl.at(cluster.endpoints(&[leader]));
        ctl_there.ok(&format!("move-leader {}", cluster.id(next)?))?;
        ensure!(cluster.leader(&ALL)? == next);
        ctl.check("alarm list", "", "")?;
    }
    Ok(())
}

/// Checks that requests fail without a quorum. The watches of clients that require a leader end, even on the former leader that was left
/// alone.
#[test]
fn store_rejects_writes_and_watches_but_serves_serializable_reads_without_a_quorum() -> Result<()> {
    let mut cluster = StoreCluster::bootstrap(&[])?;
    let leader = cluster.leader(&ALL)?;
    for at in ALL.into_iter().filter(|at| *at != leader) {
        cluster.kill(at)?;
    }
    for ctl in cluster.ctls(&[leader])? {
        eventually("the leader knows that it is alone", WAIT_TIMEOUT, || {
            let status = ctl.ok("endpoint status")?;
            ensure!(status.split(", ").nth(4) == Some("false"), "{status}");
            Ok(())
        })?;
        ctl.fail("--command-timeout=3s put a 1", "")?;
        ctl.fail("watch a", "no leader")?;
        ctl.ok("get a --consistency=s")?;
    }
    ALL.into_iter().filter(|at| *at != leader).try_for_each(|at| cluster.start(at))?;
    cluster.await_response(&ALL)
}
