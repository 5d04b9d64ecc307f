//! `xebec upgrade` over real SSH and systemd.

use anyhow::{Result, ensure};
use tests::{FreshMachine, contains, released};

use super::{Reader, UPGRADES};
use crate::packages::Packages;

pub const CONTAINERS: &str = "get pods -o 'jsonpath={.items[*].status.containerStatuses[*].containerID}'";

pub fn there_and_back(reader: &mut Reader, packages: &Packages, machines: [&FreshMachine; 3]) -> Result<()> {
    let [first, ..] = machines;
    contains(&first.fail("xebec upgrade xebec_*.deb")?, "--ssh sets the command that connects to machines")?;
    first.allow_ssh_to(&machines)?;
    for machine in machines {
        // The last release may need it to find its address.
        machine.run("ip route add default dev eth0")?;
    }
    let containers = first.kubectl(CONTAINERS)?;
    contains(&first.run("xebec upgrade xebec_*.deb")?, "already")?;
    doubts(machines)?;

    let directory = tempfile::tempdir()?;
    if let Some(older) = released(&directory)? {
        first.give(&older)?;
        contains(&first.fail("xebec upgrade --settle 0s ./xebec")?, "Kubernetes 1.38")?;
        first.run("xebec cluster kubernetes-version 1.37")?;
    } else {
        first.run("cp /usr/bin/xebec .; echo >>xebec")?;
    }
    let printed = first.run("xebec upgrade --settle 0s ./xebec")?;
    ensure!(printed.matches(": healthy").count() == 3, "{printed}");
    // The package restarts nothing.
    let before = first.invocation()?;
    first.run("dpkg --install xebec_*.deb")?;
    ensure!(before == first.invocation()?);
    let printed = reader.follow(first, UPGRADES, "Upgrade a cluster")?;
    ensure!(printed.matches(": healthy").count() == 3, "{printed}");
    contains(&printed, "3. node-1")?;
    let snapshots = "find /var/lib/xebec -name 'before-upgrade-*' -exec xebec snapshot status {} ';'";
    ensure!((first.run(snapshots)? + &machines[1].run(snapshots)?).lines().count() == 3);
    contains(&reader.follow(first, UPGRADES, "Go back")?, "Done")?;
    first.run("cmp xebec /usr/bin/xebec; dpkg --install xebec_*.deb")?;
    contains(&first.run("xebec upgrade --rollback")?, "already")?;
    first.give(&packages.file("*.tar.gz")?)?;
    first.run("xebec upgrade --settle 0s /bin/true xebec-*.tar.gz")?;
    ensure!(containers == first.kubectl(CONTAINERS)?, "containers have restarted");
    machines.iter().try_for_each(|machine| machine.run("ip route delete default").map(drop))
}

/// Checks that two upgrades fail: one to a version that is too many releases ahead to reach in one step, and one to a binary that does not
/// start.
fn doubts([first, second, node]: [&FreshMachine; 3]) -> Result<()> {
    let upgrade_to = |version| {
        first.fail(&format!(
            r#"printf '#!/bin/sh\ncase "$*" in --version|*--help) echo xebec {version};; *) echo it is broken; exit 1;; esac' >next
            xebec upgrade --timeout 40s --settle 0s next"#
        ))
    };
    let invocations = || anyhow::Ok([first.invocation()?, second.invocation()?, node.invocation()?]);
    let before = invocations()?;
    contains(&upgrade_to("0.99.0")?, "cannot change to 0.99.0 in one step")?;
    let beside = "flock /run/xebec-upgrade.lock xebec upgrade next";
    contains(&first.fail(beside)?, "another upgrade")?;
    ensure!(before == invocations()?);
    let printed = upgrade_to(env!("CARGO_PKG_VERSION"))?;
    for part in ["it is broken", "stopped after 0 of 3", "was rolled back to"] {
        contains(&printed, part)?;
    }
    ensure!(before.iter().zip(invocations()?).filter(|(was, is)| *was != is).count() == 1);
    Ok(())
}
