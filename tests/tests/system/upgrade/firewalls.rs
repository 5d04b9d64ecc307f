//! Tests that an upgrade from 0.7, a reboot after it and a rollback cut off no pods behind a host's firewall, unless the upgrade has stopped
//! and printed the rules that prevent it. Each test has a machine with real systemd. Needs root, and the binary of 0.7.

use std::net::TcpListener;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{FreshMachine, Network, Ufw, binary, contains, eventually, node_programs, released_at};

const TIMEOUT: Duration = Duration::from_secs(120);
const V0_7: &str = "84b4d69f";
const UPGRADE: &str = "upgrade --settle 0s --no-snapshot ./xebec";
const RULES: &str = "/root/rules.v4";

/// Rules as on Oracle's cloud. `FORWARD` ends in a chain of the owner's, into which 0.7 puts its jump.
const REJECTING: &str = "*filter
:routed -
-A INPUT -i lo -j ACCEPT
-A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A INPUT -j REJECT
-A FORWARD -j routed
-A routed -p tcp --dport 25 -j DROP
-A routed -j REJECT
COMMIT";

struct Site {
    machine: FreshMachine,
    ufw: Ufw,
    /// A server outside the cluster.
    outside: TcpListener,
    network: Network,
    _programs: tempfile::TempDir,
}

impl Site {
    /// Installs 0.7 with a pod, and puts this version's binary into root's home.
    fn install() -> Result<Option<Site>> {
        let directory = tempfile::tempdir()?;
        let Some(old) = released_at(V0_7, &directory)? else {
            return Ok(None);
        };
        let network = Network::new()?;
        let programs = node_programs(&old)?;
        let machine = FreshMachine::boot_with_runtime(programs.path(), network.host(10)?, "master")?;
        machine.give(&node_programs(&binary()?)?.path().join("local/bin/xebec"))?;
        machine.run("xebec install server")?;
        eventually("the pod is accepted", TIMEOUT, || {
            machine.kubectl("run client --image=xebec-example:1 --command -- sleep 3600")
        })?;
        let ufw = Ufw::install(&machine.host)?;
        let outside = TcpListener::bind((network.address(1), 0))?;
        Ok(Some(Site { machine, ufw, outside, network, _programs: programs }))
    }

    fn sh(&self, script: &str) -> Result<String> {
        self.ufw.sh(&self.machine.host, script)
    }

    /// Waits until the pod passes both `INPUT` and `FORWARD`.
    fn pod_works(&self) -> Result<()> {
        let outside = self.outside.local_addr()?;
        for target in ["10.43.0.1 443".to_owned(), format!("{} {}", outside.ip(), outside.port())] {
            eventually(&target, TIMEOUT, || self.machine.kubectl(&format!("exec client -- nc -w 2 {target} -e true")))?;
        }
        Ok(())
    }

    /// Checks that the commands of both versions stop at both chains, and returns the rules that they print for the firewall `kind`.
    fn upgrade_stops(&self, kind: &str) -> Result<Vec<String>> {
        let before = self.machine.invocation()?;
        let mut rules = Vec::new();
        // `su` leaves iptables out of the PATH.
        for program in ["xebec", "./xebec", "PATH=/usr/local/bin:/usr/bin:/bin ./xebec"] {
            let printed = self.machine.fail(&format!("{program} {UPGRADE}"))?;
            contains(&printed, "Obstacle: From Xebec 0.8.0 on, a firewall's final drop")?;
            rules = quoted_after(&printed, &format!(" {kind}: "));
            ensure!(rules.len() == 2, "{printed}");
        }
        ensure!(before == self.machine.invocation()?);
        Ok(rules)
    }

    /// Forces the upgrade, and checks that the old jumps stay and fail a check, until the commands of that check have deleted them.
    fn force_upgrade(&self, add_rules: impl FnOnce() -> Result<()>) -> Result<()> {
        self.machine.run(&format!("xebec {UPGRADE} --force"))?;
        let deletions = eventually("the status names both jumps", TIMEOUT, || {
            let deletions = quoted_after(&self.machine.fail("xebec status")?, "Then run ");
            ensure!(deletions.len() == 2);
            Ok(deletions)
        })?;
        self.pod_works()?;
        add_rules()?;
        self.sh(&deletions.join("\n"))?;
        eventually("the status is content", TIMEOUT, || self.machine.run("xebec status"))?;
        self.pod_works()
    }

    /// Reboots, and then rolls back. `load` loads the saved firewall. Returns what the rollback has printed.
    fn reboot_and_roll_back(&mut self, load: &str) -> Result<String> {
        self.machine.power_cycle(&self.network)?;
        self.sh(load)?;
        self.pod_works()?;
        eventually("the status is content", TIMEOUT, || self.machine.run("xebec status"))?;
        let printed = self.machine.run("xebec upgrade --rollback --settle 0s --no-snapshot")?;
        contains(&self.machine.run("xebec --version")?, "0.7.0")?;
        eventually("0.7 has taken over the jumps", TIMEOUT, || {
            let rules = self.sh("iptables-save -t filter")?;
            ensure!(rules.matches("xebec-pods").count() == 2 && !rules.contains("xebec-last"), "{rules}");
            Ok(())
        })?;
        self.pod_works().map(|()| printed)
    }
}

/// Returns each text in backticks that follows `label`.
fn quoted_after(printed: &str, label: &str) -> Vec<String> {
    let label = format!("{label}`");
    printed.split(&label).skip(1).filter_map(|rest| Some(rest.split_once('`')?.0.to_owned())).collect()
}

#[test]
#[ignore = "slow"]
fn upgrade_goes_on_where_only_a_policy_drops() -> Result<()> {
    let Some(mut site) = Site::install()? else {
        return Ok(());
    };
    site.sh("ufw --force enable")?;
    site.pod_works()?;
    site.machine.run(&format!("xebec {UPGRADE}"))?;
    contains(&site.sh("iptables -S FORWARD | tail -1")?, "xebec-last")?;
    site.pod_works()?;
    let printed = site.reboot_and_roll_back("ufw --force enable")?;
    ensure!(!printed.contains("final drop"), "{printed}");
    Ok(())
}

#[test]
#[ignore = "slow"]
fn upgrade_stops_where_ufw_rejects_by_default_and_its_rules_keep_pods_working() -> Result<()> {
    let Some(mut site) = Site::install()? else {
        return Ok(());
    };
    site.sh("ufw default reject incoming; ufw default reject routed; ufw --force enable")?;
    site.pod_works()?;
    let commands = site.upgrade_stops("ufw")?;
    site.force_upgrade(|| site.sh(&commands.join("\n")).map(drop))?;
    let printed = site.reboot_and_roll_back("ufw --force enable")?;
    contains(&printed, "Note: Xebec 0.7 lets a node's pods pass the final drop")
}

#[test]
#[ignore = "slow"]
fn upgrade_stops_at_a_final_rejection_and_its_rules_keep_pods_working() -> Result<()> {
    let Some(mut site) = Site::install()? else {
        return Ok(());
    };
    site.sh(&format!("echo '{REJECTING}' | iptables-restore"))?;
    site.pod_works()?;
    let printed = site.upgrade_stops("iptables")?.join("; ");
    let saved = site.machine.path(RULES);
    let mut rules = REJECTING.to_owned();
    let mut insertions = String::new();
    for rule in printed.split("; ") {
        let rule = rule.replace("-A FORWARD", "-A routed");
        let chain = rule.split(' ').nth(1).context("a chain")?;
        let last = format!("-A {chain} -j REJECT");
        rules = rules.replace(&last, &format!("{rule}\n{last}"));
        insertions += &format!("iptables {}\n", rule.replace("-A ", "-I "));
    }
    std::fs::write(&saved, rules + "\n")?;
    site.force_upgrade(|| site.sh(&insertions).map(drop))?;
    site.reboot_and_roll_back(&format!("iptables-restore <'{}'", saved.display())).map(drop)
}
