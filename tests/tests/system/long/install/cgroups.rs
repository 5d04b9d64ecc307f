//! Tests the cgroup drivers under a real systemd: the slices and their limits, the upgrade from version 0.2.0, and a containerd that the
//! operator manages.

use anyhow::Result;
use tests::{FreshMachine, Network, RELEASES, released_at, repository};

use crate::packages::Packages;

#[test]
fn pods_run_in_systemd_slices_after_the_first_boot_that_follows_an_upgrade() -> Result<()> {
    let network = Network::new()?;
    let machine = FreshMachine::boot(network.host(11)?, "master-1")?;
    machine.give(&Packages::get()?.file("xebec-bundle-*")?)?;
    machine.run("tar -xf xebec-bundle-*.tar && xebec-bundle/install")?;
    let directory = tempfile::tempdir()?;
    if let Some(older) = released_at(RELEASES[1], &directory)? {
        machine.give(&older)?;
        machine.run("mv xebec older")?;
    }
    machine.give(&repository().join("tests/tests/system/long/install/cgroups.sh"))?;
    println!("{}", machine.run("bash cgroups.sh >&2")?);
    Ok(())
}
