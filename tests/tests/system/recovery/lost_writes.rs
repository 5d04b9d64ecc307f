//! Tests a combination of two faults that loses acknowledged writes. The tests cover the alarm that reports the loss, the procedure that
//! recovers the writes, and a reset that would lose them silently.

use std::process::Command;

use anyhow::{Result, ensure};
use tests::{Machine, Network, contains, eventually, run, token, xebec};

use super::restore::{WAIT_TIMEOUT, master, on, start, write};

/// Starts three masters, and causes faults after which only the first master still has the ConfigMap and the Secret that are named `lost`.
/// The first master is restarted only after the other two have elected a leader.
fn lose_writes(network: &Network) -> Result<[Machine; 3]> {
    let mut holder = master(network.host(11)?, "master-1", &[])?;
    let secret = token(&holder.kubeconfig(), &["create", "--role=server"])?;
    let join = [format!("--join=https://{}:6443", holder.host.address), format!("--token={}", secret.trim())];
    let mut reverted = master(network.host(12)?, "master-2", &join)?;
    let mut behind = master(network.host(13)?, "master-3", &join)?;
    let (kubectl, home) = (holder.kubectl()?, tempfile::tempdir()?);
    eventually("all vote", WAIT_TIMEOUT, || contains(&xebec(&holder.kubeconfig(), &["status"])?, "3 of 3 voters"))?;
    let (store, backup) = (reverted.data_dir().join("server/store"), home.path().join("store"));
    reverted.kill()?;
    run(Command::new("cp").arg("-a").args([&store, &backup]), "")?.ok()?;
    start(&mut reverted)?;
    behind.kill()?;
    eventually("two masters write", WAIT_TIMEOUT, || kubectl.run("label namespace default a=b --overwrite"))?;
    kubectl.run("create secret generic lost --from-literal=password=precious")?;
    write(&kubectl, "lost")?;
    write(&kubectl, "last")?;
    holder.kill()?;
    reverted.kill()?;
    std::fs::remove_dir_all(&store)?;
    run(Command::new("cp").arg("-a").args([&backup, &store]), "")?.ok()?;
    behind.spawn()?;
    start(&mut reverted)?;
    start(&mut holder)?;
    Ok([holder, reverted, behind])
}

#[test]
fn writes_that_only_one_master_holds_raise_an_alarm_and_can_be_applied_again() -> Result<()> {
    let network = Network::new()?;
    let [mut holder, mut reverted, mut behind] = lose_writes(&network)?;
    let (kubectl, home) = (holder.kubectl()?, tempfile::tempdir()?);
    let old_data = holder.data_dir().join("server/store/lost+found/repair-1");
    let old = old_data.display().to_string();
    eventually("the status names the old data", WAIT_TIMEOUT, || {
        let mut status = holder.host.command(tests::binary()?);
        let output = run(status.args(["status", "--kubeconfig"]).arg(holder.kubeconfig()), "")?;
        contains(&output.stdout, &format!("xebec cluster diff {old}"))?;
        ensure!(output.ok().is_err(), "the status succeeds");
        Ok(())
    })?;
    let export = home.path().join("lost.json").display().to_string();
    let listed = on(&holder, &["cluster", "diff", &old, "--export", &export])?;
    for key in ["/registry/configmaps/default/lost", "/registry/secrets/default/lost"] {
        let is_listed = |line: &str| line.starts_with("only in old data") && line.ends_with(key);
        ensure!(listed.lines().any(is_listed), "{listed}");
    }
    kubectl.run(&format!("apply -f {export}"))?;
    contains(&kubectl.run("get secret lost -o jsonpath={.data.password}")?, "cHJlY2lvdXM=")?;
    std::fs::remove_dir_all(old_data)?;
    eventually("the alarm ends", WAIT_TIMEOUT, || xebec(&holder.kubeconfig(), &["status"]).map(drop))?;

    for master in [&mut holder, &mut reverted, &mut behind] {
        master.kill()?;
    }
    let store = reverted.data_dir().join("server/store");
    run(Command::new("find").arg(&store).args(["-name", "*.log", "-delete"]), "")?.ok()?;
    let rejection = on(&reverted, &["cluster", "reset"]).expect_err("its log is missing");
    contains(&format!("{rejection:#}"), "--accept-data-loss")?;
    on(&reverted, &["cluster", "reset", "--accept-data-loss"])?;
    start(&mut reverted)
}
