//! Tests the manual's procedures for installed masters by running the commands in its text: restore, replace, reset, rejoin, and new CAs.
//!
//! The machines get only the Xebec binary and kubectl, and run no pods. The tests with nodes are in `recovery/restore.rs`.

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use tests::{FreshMachine, Network, bare, binary, block, contains, eventually, kubectls, no_procedure_left_out, run};

use super::WAIT_TIMEOUT;

const BACKUPS: &str = "docs/backups.md";
const RECOVERY: &str = "docs/disaster-recovery.md";
const INSTALL: &str = "xebec install server --disable-agent --skip-checks";

/// Runs the manual's procedures, as an operator would.
struct Operator {
    master: String,
    token: String,
    run: BTreeSet<String>,
}

impl Operator {
    fn follow(&mut self, on: &FreshMachine, page: &str, heading: &str, number: usize) -> Result<String> {
        let lines = block(page, heading, number)?;
        self.run.extend(lines.iter().map(|line| bare(line)));
        let script = lines
            .join("\n")
            .replace("xebec install server", INSTALL)
            .replace("192.0.2.11", &self.master)
            .replace("replaced/TIME", "$(dirname /var/lib/xebec/server/replaced/*/store)")
            .replace("FILE", "/root/snapshot")
            .replace("SERVER_TOKEN", &self.token)
            .replace("K10…", &self.token);
        let printed = on.run(&format!("export KUBECONFIG=/var/lib/xebec/server/admin.kubeconfig\n{script}"))?;
        println!("$ {script}\n{printed}");
        if let Some(token) = printed.lines().find(|line| line.starts_with("K10")) {
            token.clone_into(&mut self.token);
        }
        Ok(printed)
    }
}

#[test]
fn documented_recovery_procedures_work_on_installed_masters() -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let (program, kubectl) = (scratch.path().join("xebec"), scratch.path().join("kubectl"));
    run(Command::new("strip").arg(binary()?).arg("-o").arg(&program), "")?.ok()?;
    std::os::unix::fs::symlink(kubectls().pop().context("no kubectl")?, &kubectl)?;
    let network = Network::new()?;
    let boot = |number: u8| {
        let machine = FreshMachine::boot(network.host(10 + number)?, &format!("master-{number}"))?;
        machine.give(&program)?;
        machine.give(&kubectl)?;
        machine.run("mv xebec kubectl /usr/bin")?;
        anyhow::Ok(machine)
    };
    let masters = [boot(1)?, boot(2)?, boot(3)?];
    let [first, second, third] = &masters;
    first.run(INSTALL)?;
    let mut operator = Operator {
        master: first.host.address.to_string(),
        token: first.run("xebec token create --role server")?.trim().to_owned(),
        run: BTreeSet::new(),
    };
    for new in [second, third] {
        operator.follow(new, RECOVERY, "When a master is lost", 1)?;
    }
    voters(first, 3)?;
    restore(&mut operator, &masters)?;

    lose(third)?;
    operator.follow(first, RECOVERY, "When a master is lost", 0)?;
    operator.follow(third, RECOVERY, "When a master is lost", 1)?;
    voters(first, 3)?;

    lose(third)?;
    second.run("systemctl stop xebec-server")?;
    operator.follow(first, RECOVERY, "When the majority is lost", 0)?;
    voters(first, 1)?;
    operator.follow(second, RECOVERY, "Rejoin a master", 0)?;
    voters(first, 2)?;

    change_cas(&mut operator, first, second)?;
    restore_elsewhere(&mut operator, &masters)?;
    no_procedure_left_out(&operator.run)
}

fn restore(operator: &mut Operator, [first, second, third]: &[FreshMachine; 3]) -> Result<()> {
    first.kubectl("create configmap kept")?;
    let file = operator.follow(first, BACKUPS, "Take a snapshot now", 0)?;
    first.run(&format!("ln -s {} snapshot", file.trim()))?;
    first.kubectl("create configmap later")?;
    // A bad file stops nothing.
    let before = first.invocation()?;
    let printed = first.fail("head -c 4096 snapshot >cut; xebec cluster restore cut --replace")?;
    contains(&printed, "nothing was restored")?;
    contains(&first.fail("xebec cluster restore snapshot")?, "xebec cluster restore snapshot --replace")?;
    contains(&first.fail("xebec cluster restore snapshot --test-copy")?, "xebec cluster promote")?;
    ensure!(first.invocation()? == before);

    operator.follow(first, BACKUPS, "Restore", 0)?;
    first.run("test -f snapshot; test -f /var/lib/xebec/server/replaced/*/store/store.json")?;
    for other in [second, third] {
        eventually("it says how to rejoin", WAIT_TIMEOUT, || {
            other.run("journalctl --unit xebec-server | grep 'run .xebec cluster rejoin. on this'")
        })?;
        operator.follow(other, BACKUPS, "Restore", 1)?;
    }
    voters(first, 3)?;
    let found = third.kubectl("get configmaps")?;
    ensure!(found.contains("kept") && !found.contains("later"), "{found}");

    operator.follow(first, BACKUPS, "Undo a restore", 0)?;
    for other in [second, third] {
        eventually("it has stopped", WAIT_TIMEOUT, || other.run("test -f /var/lib/xebec/server/left-out.json"))?;
        operator.follow(other, BACKUPS, "Restore", 1)?;
    }
    voters(first, 3)?;
    third.kubectl("get configmap later").map(drop)
}

fn change_cas(operator: &mut Operator, first: &FreshMachine, second: &FreshMachine) -> Result<()> {
    let sums = "cd /var/lib/xebec/server/tls; sha256sum etcd/peer-ca.key etcd/server-ca.key front-proxy-ca.key";
    let before = first.run(sums)?;
    operator.follow(first, "docs/operations.md", "Make new CAs", 0)?;
    operator.follow(second, RECOVERY, "Rejoin a master", 0)?;
    voters(first, 2)?;
    let after = second.run(sums)?;
    let stayed = before.lines().zip(after.lines()).any(|(a, b)| a == b);
    ensure!(!stayed && after == first.run(sums)?, "before:\n{before}after:\n{after}");
    Ok(())
}

/// Takes a snapshot on the first master, and restores the cluster from it on the machine `new`, which has none of the cluster's data.
/// Checks that the objects survive, and that the remaining old master stops.
fn restore_elsewhere(operator: &mut Operator, [first, second, new]: &[FreshMachine; 3]) -> Result<()> {
    first.kubectl("create secret generic kept --from-literal=k=v")?;
    first.run("rm snapshot; xebec snapshot save snapshot")?;
    operator.follow(first, BACKUPS, "Take a snapshot now", 1)?;
    new.give(&first.home().join("snapshot"))?;
    first.run("systemctl stop xebec-server")?;
    contains(&new.fail("xebec cluster restore snapshot --replace")?, "give it with --token")?;
    operator.follow(new, BACKUPS, "On another machine", 0)?;
    contains(&new.run("kubectl get secret kept -o 'jsonpath={.data.k}'")?, "dg==")?;
    eventually("the master that is left over stops", WAIT_TIMEOUT, || {
        second.run("test -f /var/lib/xebec/server/left-out.json")
    })?;
    voters(new, 1)
}

/// Simulates the loss of a master: stops and uninstalls Xebec on `machine` and deletes its data, without removing it from its cluster.
fn lose(machine: &FreshMachine) -> Result<()> {
    machine.run("systemctl stop xebec-server; xebec uninstall --purge").map(drop)
}

fn voters(machine: &FreshMachine, wanted: usize) -> Result<()> {
    eventually("all vote", WAIT_TIMEOUT, || {
        let list = machine.run("xebec member list")?;
        let votes = list.matches(" voter ").count() + list.matches(" leader ").count();
        ensure!(votes == wanted, "{list}");
        Ok(())
    })
}
