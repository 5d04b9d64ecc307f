//! Tests the README's installation from the rpm package. The real `rpm` program installs the package's files and runs its scripts.

use anyhow::{Result, ensure};
use tests::{FreshMachine, Network, block, contains};

use super::upgrade::CONTAINERS;
use super::{README, Reader};
use crate::packages::Packages;

const INSTALL: &str = "rpm --install xebec-*.rpm";

/// A script that installs an empty package to tell rpm that the dependencies are present. The machine has them from another package
/// manager.
const DECLARE_DEPENDENCIES: &str = r"
{
    printf '%s\n' 'Name: machine' 'Version: 1' 'Release: 1' 'Summary: -' 'License: -' 'BuildArch: noarch' 'Provides: containerd = 1.6'
    rpm --query --requires --package xebec-*.rpm | grep -Ev 'containerd|selinux|^rpmlib' | sed 's/^/Provides: /'
    printf '%s\n' %description %files
} >machine.spec
rpmbuild -bb machine.spec
rpm --install rpmbuild/RPMS/noarch/machine-*.rpm
";

#[test]
fn rpm_package_can_run_the_readme_example_and_be_upgraded_and_uninstalled() -> Result<()> {
    let (packages, network) = (Packages::get()?, Network::new()?);
    let machine = FreshMachine::boot(network.host(11)?, "master-1")?;
    let traces = machine.traces()?;
    let (mut reader, readme) = (Reader::default(), block(README, "Install", 0)?);
    // Only the bundle's dependencies stay.
    machine.give(&packages.file("xebec-bundle-*")?)?;
    reader.lines(&machine, &readme[..1])?;
    machine.run("dpkg --purge xebec; ! command -v kubectl")?;

    machine.give(&packages.file("*.rpm")?)?;
    contains(&machine.fail(INSTALL)?, "runc is needed")?;
    machine.run(DECLARE_DEPENDENCIES)?;
    machine.run(INSTALL)?;
    machine.run("! pgrep 'xebec|containerd'")?;
    // Another build than the package's, so that there is something to upgrade.
    machine.run("echo >>/usr/bin/xebec")?;
    contains(&reader.lines(&machine, &readme[1..])?, "Hello")?;
    let example = format!("{CONTAINERS} --selector app=hello");
    let containers = machine.kubectl(&example)?;

    machine.run("xebec upgrade --settle 0s xebec-*.rpm")?;
    machine.run("rpm --verify xebec; kubectl get nodes")?;
    ensure!(containers == machine.kubectl(&example)?);

    machine.run("rpm --erase xebec; test -f /etc/xebec/server.yaml")?;
    machine.run("! pgrep 'xebec|containerd|httpd'")?;
    machine.run(INSTALL)?;
    machine.run("xebec uninstall --purge; rpm --erase xebec; ! command -v kubectl")?;
    let after = machine.traces()?;
    ensure!(traces == after, "before:\n{traces}\nafter:\n{after}");
    Ok(())
}
