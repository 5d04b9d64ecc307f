//! Tests that the change journal stays exact when the leader of three masters is killed, and when a moment is restored. Needs root.

use std::process::Command;

use anyhow::{Result, ensure};
use jiff::Timestamp;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde_json::Value;
use tests::{Kubectl, Network, binary, run};

use super::{changes, until, xebec};
use crate::masters::continuous_backup::{await_backup, prepare, start, three_masters};

fn objects(kubectl: &Kubectl) -> Result<String> {
    kubectl.run("get namespaces,configmaps -A -l value -o jsonpath={..metadata.uid}{..metadata.labels.value}")
}

/// Returns the changes of the test's objects, the oldest first.
fn journal(kubectl: &Kubectl) -> Result<Vec<Value>> {
    let all = changes(kubectl, "-A")?.into_iter().rev();
    Ok(all.filter(|change| change["kind"] != "ServiceAccount" && change["namespace"] != "kube-system").collect())
}

#[test]
#[ignore = "slow"]
fn journal_and_undo_outlast_a_killed_leader_and_a_restore_to_a_moment() -> Result<()> {
    let network = Network::new()?;
    let folder = tempfile::tempdir()?;
    let flag = format!("--continuous-backup-dir={}", folder.path().display());
    let (mut masters, token) = three_masters(&network, &[&flag])?;
    let leader = await_backup(&masters[0])?;
    masters[0].kubectl()?.run("create namespace shop")?;
    masters[1].kubectl()?.run("-n shop create configmap settings")?;
    masters[2].kubectl()?.run("-n shop label namespace/shop configmap/settings value=1")?;
    let kubectl = masters[(leader + 1) % 3].kubectl()?;
    let moment = || anyhow::Ok((Timestamp::now(), objects(&kubectl)?, journal(&kubectl)?));
    let (_, before, earlier) = moment()?;

    kubectl.run("delete namespace shop --wait=false")?;
    masters[leader].kill()?;
    let restarted = start(&mut masters[leader])?;
    await_backup(&masters[0])?;
    until("the new leader finishes the deletion", || {
        ensure!(objects(&kubectl)?.is_empty());
        Ok(())
    })?;
    let deleted = moment()?;
    xebec(&restarted, "undo namespace/shop --yes")?;
    let undone = moment()?;
    ensure!(objects(&kubectl)? == before);
    let all = journal(&restarted)?;
    let actions = ["create", "create", "update", "update", "delete", "delete", "finalize", "create", "create"];
    ensure!(all.starts_with(&earlier) && all.iter().map(|change| &change["action"]).eq(&actions), "{all:#?}");

    kubectl.run("create configmap last")?;
    await_backup(&masters[0])?;
    drop(masters);
    for (host, (time, state, entries)) in (20..).zip([deleted, undone]) {
        let mut copy = prepare(&network, host, "copy", &[&flag, &token])?;
        let mut restore = Command::new(binary()?);
        restore.args(["cluster", "restore", "--test-copy", &format!("--to-time={time}"), &flag, &token, "--data-dir"]);
        run(restore.arg(copy.data_dir()), "")?.ok()?;
        let kubectl = start(&mut copy)?;
        ensure!(objects(&kubectl)? == state && journal(&kubectl)? == entries, "the restore to {time} differs");
    }
    Ok(())
}

#[test]
fn long_form_of_journal_and_undo_outlast_leaders_killed_at_random() -> Result<()> {
    let network = Network::new()?;
    let folder = tempfile::tempdir()?;
    let (mut masters, _) = three_masters(&network, &[&format!("--continuous-backup-dir={}", folder.path().display())])?;
    let kubectl = masters[0].kubectl()?;
    kubectl.run("create namespace shop")?;
    kubectl.run("-n shop create configmap settings")?;
    kubectl.run("-n shop label namespace/shop configmap/settings value=1")?;
    let before = objects(&kubectl)?;
    let mut random = StdRng::seed_from_u64(1);
    for step in 0..20 {
        let earlier = journal(&kubectl)?;
        let leader = await_backup(&masters[0])?;
        let chosen = masters[random.random_range(0..3)].kubectl()?;
        let (state, actions): (&str, &[&str]) = if step % 2 == 0 {
            chosen.run("delete namespace shop --wait=false")?;
            ("", &["delete", "delete", "finalize"])
        } else {
            xebec(&chosen, "undo namespace/shop --yes")?;
            (&before, &["create", "create"])
        };
        if random.random_bool(0.5) {
            masters[leader].kill()?;
            start(&mut masters[leader])?;
        }
        until("the step has taken effect", || {
            ensure!(objects(&kubectl)? == state);
            Ok(())
        })?;
        let all = journal(&kubectl)?;
        let added = all.iter().skip(earlier.len()).map(|change| &change["action"]);
        ensure!(all.starts_with(&earlier) && added.eq(actions), "step {step}: {all:#?}");
    }
    Ok(())
}
