//! Tests the packages on fresh machines, using the commands in the README and the manual to install, join, upgrade, roll back and
//! uninstall. Needs root.

mod again;
mod cgroups;
mod changes;
mod procedures;
mod provisioning;
mod rpm;
mod tutorial;
mod upgrade;
mod witness;

use std::time::Duration;

use std::collections::BTreeSet;
use std::time::Instant;

use anyhow::{Result, ensure};
use tests::{FreshMachine, Network, bare, binary, block, contains, eventually, nothing_left_out};

use crate::packages::Packages;

const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
const README: &str = "README.md";
const INSTALL: &str = "docs/install.md";
const UPGRADES: &str = "docs/upgrades.md";

/// A simulated reader of the README and the manual, who runs their commands with the placeholders filled in.
#[derive(Default)]
struct Reader {
    master: String,
    token: String,
    run: BTreeSet<String>,
}

impl Reader {
    fn lines(&mut self, machine: &FreshMachine, lines: &[String]) -> Result<String> {
        self.run.extend(lines.iter().map(|line| bare(line)));
        let script = lines.join("\n").replace("MASTER", &self.master).replace("K10…", self.token.trim());
        let printed = machine.run(&script)?;
        println!("$ {script}\n{printed}");
        Ok(printed)
    }

    fn follow(&mut self, machine: &FreshMachine, page: &str, heading: &str) -> Result<String> {
        self.lines(machine, &block(page, heading, 0)?)
    }

    /// Joins the machine `new` to the cluster by running the code block `number` of the README's section "Add machines". The block's first
    /// line runs on `master`, and its second line on `new`.
    fn join(&mut self, master: &FreshMachine, new: &FreshMachine, number: usize) -> Result<()> {
        let lines = block(README, "Add machines", number)?;
        self.token = self.lines(master, &lines[..1])?;
        self.lines(new, &lines[1..])?;
        // The command fails for a cluster of two masters, which has no redundancy.
        let status = new.run("xebec status || true")?;
        let is_problem_of_a_node = |line: &str| line.starts_with("node ");
        ensure!(!status.lines().any(is_problem_of_a_node), "{status}");
        new.run("! grep -r K10 /etc/xebec").map(drop)
    }
}

#[test]
fn fresh_machines_form_a_cluster_change_version_and_are_clean_after_uninstall() -> Result<()> {
    let packages = Packages::get()?;
    let network = Network::new()?;
    let boot = |last, name| {
        let machine = FreshMachine::boot(network.host(last)?, name)?;
        machine.give(&packages.file("xebec-bundle-*")?)?;
        let traces = machine.traces()?;
        machine.run("! command -v cc")?;
        anyhow::Ok((machine, traces))
    };
    let machines = [boot(11, "master-1")?, boot(12, "master-2")?, boot(13, "node-1")?];
    let [first, second, node] = machines.each_ref().map(|(machine, _)| machine);
    let mut reader = Reader { master: first.host.address.to_string(), ..Reader::default() };

    let begun = Instant::now();
    contains(&reader.follow(first, README, "Install")?, "Hello")?;
    println!("from the bundle to the example's answer: {:.1?}", begun.elapsed());
    for machine in [second, node] {
        reader.lines(machine, &block(README, "Install", 0)?[..1])?;
        machine.run("! pgrep 'xebec|containerd'")?;
    }
    check_names_what_is_wrong(&mut reader, second)?;
    install_again(&mut reader, first)?;
    // The node has the archive in place of the package.
    node.give(&packages.file("*.tar.gz")?)?;
    node.run("install -D -t /var/lib/xebec/agent/images /usr/share/xebec/images/*")?;
    node.run("dpkg --purge --force-depends xebec")?;
    reader.follow(node, INSTALL, "The binary archive")?;
    let wrong = format!(
        "xebec install agent --server https://{}:6443 --token K10{:064}::abcdef.0123456789abcdef",
        reader.master, 0
    );
    contains(&node.fail(&wrong)?, "not ready: token")?;
    let unchecked = format!("{wrong} --skip-checks");
    contains(&node.fail(&unchecked)?, "xebec-agent has exited")?;
    reader.join(first, node, 0)?;
    reader.join(first, second, 1)?;
    eventually("each machine runs its pod", WAIT_TIMEOUT, || {
        contains(&first.kubectl("get daemonset -o 'jsonpath={..numberReady}'")?, "3")
    })?;

    first.give(&packages.file("*.deb")?)?;
    upgrade::there_and_back(&mut reader, &packages, [first, second, node])?;

    contains(&node.run("xebec uninstall --purge")?, "reboot")?;
    contains(&reader.follow(second, README, "Remove")?, "has left its cluster")?;
    data_outlive_the_package(&mut reader, first)?;
    reader.follow(first, README, "Remove")?;
    for (machine, before) in &machines {
        let after = machine.traces()?;
        ensure!(*before == after, "before:\n{before}\nafter:\n{after}");
    }
    // `commands.rs` runs what `make up` does, and this test is a part of the other command.
    reader.run.extend(block(README, "Start", 0)?.iter().map(|line| bare(line)));
    nothing_left_out(&[README, INSTALL, UPGRADES], &reader.run)
}

/// Checks that the preflight checks name what is wrong.
fn check_names_what_is_wrong(reader: &mut Reader, machine: &FreshMachine) -> Result<()> {
    contains(&machine.fail("xebec install server --https-port 22")?, "add --https-port PORT")?;
    contains(&machine.fail("xebec check agent --server https://127.0.0.1:1")?, "cannot reach")?;
    machine.run("test ! -e /etc/xebec; mv /usr/sbin/runc .")?;
    contains(&machine.fail("xebec check")?, "fix: apt-get install runc")?;
    machine.run("mv runc /usr/sbin")?;
    contains(&reader.follow(machine, INSTALL, "Check a machine")?, "ufw: ufw allow from")?;
    machine.give(&binary()?.with_file_name("libclock_offset.so"))?;
    // 2^40 nanoseconds.
    machine.run(r"printf '\0\0\0\0\0\1\0\0' >offset")?;
    let late = format!(
        "CLOCK_OFFSET_FILE=/root/offset LD_PRELOAD=/root/libclock_offset.so xebec check agent --server https://{}:6443",
        reader.master
    );
    contains(&machine.fail(&late)?, "the clocks of this machine and")
}

fn install_again(reader: &mut Reader, master: &FreshMachine) -> Result<()> {
    let before = master.invocation()?;
    reader.follow(master, INSTALL, "Change the configuration")?;
    let changed = master.invocation()?;
    master.run("echo '# a comment' >>/etc/xebec/server.yaml")?;
    reader.follow(master, INSTALL, "Change the configuration")?;
    ensure!(before != changed && changed == master.invocation()?);
    let wrong = "xebec install server --cluster-domain other.example";
    contains(&master.fail(wrong)?, "nothing was installed")?;
    let printed = master.fail(&format!("{wrong} --skip-checks"))?;
    contains(&printed, "--cluster-domain: the cluster has")?;
    contains(&printed, "The previous configuration was restored")?;
    master.run("grep 'a comment' /etc/xebec/server.yaml && xebec install server")?;
    contains(&master.fail("xebec halt --purge")?, "stop it first")
}

fn data_outlive_the_package(reader: &mut Reader, master: &FreshMachine) -> Result<()> {
    master.kubectl("create configmap kept")?;
    master.run("xebec uninstall; apt-get remove --yes xebec; ! pgrep 'xebec|containerd|httpd'")?;
    reader.follow(master, INSTALL, "The deb and the rpm")?;
    master.run("xebec-bundle/install; xebec install server")?;
    master.kubectl("get configmap kept").map(drop)
}
