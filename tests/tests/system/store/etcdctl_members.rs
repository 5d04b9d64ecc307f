//! Tests etcdctl 3.4 and 3.5 against a three-member cluster of `xebec store`: their membership commands, and how they handle the store's
//! snapshots.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{Etcdctl, Program, StoreCluster, StoreProcess, binary, contains, eventually, run};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Until it is promoted, a learner serves what etcd's learner serves, and rejects the rest with etcd's messages.
#[test]
fn learner_serves_only_what_an_etcd_learner_serves_until_it_is_promoted() -> Result<()> {
    const REJECTION: &str = "rpc not supported for learner";
    let mut cluster = StoreCluster::bootstrap(&[])?;
    cluster.etcdctl(&[0], "put a 1")?;
    let at = cluster.add("m3", vec!["--initial-cluster-state=existing".to_owned()])?;
    let peer = cluster.members[at].peer.clone();
    let added = cluster.ctls(&[0])?.swap_remove(1);
    let printed = added.ok(&format!("member add m3 --learner --peer-urls={peer}"))?;
    let printed = printed.lines().find_map(|line| line.strip_prefix("ETCD_INITIAL_CLUSTER="));
    let initial = printed.context("what to start it with")?.trim_matches('"');
    let flag = format!("--initial-cluster={initial}");
    cluster.members[at].flags.push(flag);
    cluster.start(at)?;
    for ctl in cluster.ctls(&[at])? {
        eventually("the learner has caught up", WAIT_TIMEOUT, || ctl.check("get a --consistency=s", "", "a\n1\n"))?;
        ctl.fail("get a", REJECTION)?;
        ctl.fail("put a 2", REJECTION)?;
        ctl.fail("lease grant 10", REJECTION)?;
        ctl.fail("member list", REJECTION)?;
        let status = ctl.ok("endpoint status")?;
        ensure!(status.contains(", false, true, "), "it is a learner: {status}");
        let file = cluster.directory().join("of-learner");
        ctl.ok(&format!("snapshot save {}", file.display()))?;
    }
    let id = cluster_id_of(&added, &peer)?;
    eventually("it is in sync and promoted", WAIT_TIMEOUT, || added.ok(&format!("member promote {id}")).map(drop))?;
    eventually("it serves", WAIT_TIMEOUT, || {
        for ctl in cluster.ctls(&[at])? {
            ctl.check("get a", "", "a\n1\n")?;
        }
        Ok(())
    })?;
    cluster.check_hashes(&[0, 1, 2, at])
}

#[test]
fn store_rejects_adding_a_member_while_one_of_its_three_members_is_down() -> Result<()> {
    let mut cluster = StoreCluster::bootstrap(&[])?;
    let at = cluster.add("m3", Vec::new())?;
    let add = format!("member add m3 --peer-urls={}", cluster.members[at].peer);
    cluster.kill(2)?;
    eventually("two members write", WAIT_TIMEOUT, || cluster.etcdctl(&[0], "put a 1"))?;
    // Until the next probe has failed, a request with a used address gets another error, and adds nobody.
    let used = format!("member add again --peer-urls={}", cluster.members[0].peer);
    eventually("it is rejected", WAIT_TIMEOUT, || {
        let ctl = cluster.ctls(&[0])?.swap_remove(1);
        ctl.fail(&used, "unhealthy cluster")?;
        ctl.fail(&add, "unhealthy cluster")
    })?;
    cluster.start(2)?;
    eventually("it is added", WAIT_TIMEOUT, || cluster.etcdctl(&[0], &add).map(drop))
}

fn cluster_id_of(ctl: &Etcdctl, peer: &str) -> Result<String> {
    let listed = ctl.ok("member list")?;
    let own = listed.lines().find(|line| line.contains(peer));
    let id = own.and_then(|line| line.split(',').next());
    Ok(id.context("it is listed")?.to_owned())
}

/// Starts the newly added member with index `at`. `added` is the output of `etcdctl member add`, from which the member's flags are taken.
fn start(cluster: &mut StoreCluster, at: usize, added: &str) -> Result<()> {
    let printed = added.lines().find_map(|line| line.strip_prefix("ETCD_INITIAL_CLUSTER="));
    let initial = printed.context("what to start it with")?.trim_matches('"');
    contains(added, "ETCD_INITIAL_CLUSTER_STATE=\"existing\"")?;
    let flags = &mut cluster.members[at].flags;
    flags.push("--initial-cluster-state=existing".to_owned());
    flags.push(format!("--initial-cluster={initial}"));
    cluster.start(at)
}

/// Each etcdctl version adds one member as a learner and promotes it, adds another as a voter, gives one a further address, and removes
/// both, whose processes then exit.
#[test]
fn each_etcdctl_version_adds_promotes_updates_and_removes_members() -> Result<()> {
    let mut cluster = StoreCluster::bootstrap(&[])?;
    for (number, version) in ["3.4", "3.5"].into_iter().enumerate() {
        let ctl = cluster.ctls(&[0])?.swap_remove(number);
        come_and_go(&mut cluster, &ctl, number).with_context(|| format!("etcdctl {version}"))?;
    }
    cluster.check_hashes(&[0, 1, 2])
}

fn come_and_go(cluster: &mut StoreCluster, ctl: &Etcdctl, number: usize) -> Result<()> {
    let mut added = Vec::new();
    for (kind, flag) in [("learner", "--learner"), ("voter", "")] {
        let name = format!("{kind}{number}");
        let at = cluster.add(&name, Vec::new())?;
        let peer = cluster.members[at].peer.clone();
        let printed = ctl.ok(&format!("member add {name} {flag} --peer-urls={peer}"))?;
        ctl.fail(&format!("member add again --peer-urls={peer}"), "Peer URLs already exists")?;
        start(cluster, at, &printed)?;
        let id = cluster_id_of(ctl, &peer)?;
        if kind == "learner" {
            eventually("the learner is promoted", WAIT_TIMEOUT, || ctl.ok(&format!("member promote {id}")).map(drop))?;
            ctl.fail(&format!("member promote {id}"), "can only promote a learner member")?;
        }
        cluster.await_response(&[at])?;
        added.push((at, id, peer));
    }
    let listed = ctl.ok("member list")?;
    ensure!(listed.lines().count() == 5 && listed.matches(", started, ").count() == 5, "{listed}");
    let (at, id, peer) = &added[0];
    let further = "http://127.0.0.1:1";
    let printed = ctl.ok(&format!("member update {id} --peer-urls={peer},{further}"))?;
    contains(&printed, &format!("{id} updated in cluster"))?;
    contains(&ctl.ok("member list")?, further)?;
    cluster.await_response(&[*at])?;
    for (at, id, _) in &added {
        let printed = ctl.ok(&format!("member remove {id}"))?;
        contains(&printed, &format!("{id} removed from cluster"))?;
        let process = cluster.members[*at].process.take();
        let mut process = process.context("it ran")?;
        eventually("the removed member ends", WAIT_TIMEOUT, || process.ended()?.context("it still runs"))?;
        ctl.fail(&format!("member remove {id}"), "member not found")?;
    }
    let listed = ctl.ok("member list")?;
    ensure!(listed.lines().count() == 3, "{listed}");
    cluster.await_response(&[0, 1, 2])
}

/// Checks a documented difference from etcd: etcdctl can read only etcd's own database files. It rejects Xebec's snapshots without leaving
/// files behind, whereas `xebec snapshot` accepts them.
#[test]
fn xebec_reads_its_own_snapshots_but_etcdctl_cannot_inspect_or_restore_them() -> Result<()> {
    let store = StoreProcess::start(Program::Xebec, &[])?;
    for (number, ctl) in Etcdctl::all(&store)?.iter().enumerate() {
        ctl.ok("put kept yes")?;
        let file = store.directory().join(format!("snapshot{number}"));
        ctl.ok(&format!("snapshot save {}", file.display()))?;
        let restored = store.directory().join(format!("restored{number}"));
        for arguments in [
            format!("snapshot status {}", file.display()),
            format!("snapshot restore {} --data-dir={}", file.display(), restored.display()),
        ] {
            let output = ctl.run(&arguments, "")?;
            ensure!(!output.success, "etcdctl {arguments}: {}", output.stdout);
            // "invalid database", or "failed to open database".
            contains(&(output.stdout + &output.stderr), " database")?;
        }
        let is_member = restored.join("member/wal").exists();
        ensure!(!is_member, "etcdctl left a member of etcd behind");
        // Hash, revision, keys, size; as etcd's, each version of a key counts.
        let revision_and_keys = format!(", {}, {}, ", number + 2, number + 1);
        contains(&xebec(&["snapshot", "status"], &file)?, &revision_and_keys)?;
        let data = format!("--data-dir={}.xebec", restored.display());
        xebec(&["snapshot", "restore", &data], &file)?;
    }
    Ok(())
}

fn xebec(arguments: &[&str], file: &Path) -> Result<String> {
    let mut xebec = Command::new(binary()?);
    run(xebec.args(arguments).arg(file), "")?.ok()
}
