//! The rpm's files and scripts, by rpm itself.

use anyhow::{Result, ensure};
use tests::{FreshMachine, contains};

use super::upgrade::CONTAINERS;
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

pub fn is_installed_upgraded_and_erased(packages: &Packages, machine: &FreshMachine) -> Result<()> {
    machine.give(&packages.file("*.rpm")?)?;
    contains(&machine.fail(INSTALL)?, "runc is needed")?;
    machine.run(DECLARE_DEPENDENCIES)?;
    machine.run(INSTALL)?;
    machine.run("! pgrep 'xebec|containerd'")?;
    // Another build than the package's, so that there is something to upgrade.
    machine.run("echo >>/usr/bin/xebec; xebec install server")?;
    machine.kubectl("create deployment kept --image=xebec-example:1")?;
    machine.kubectl("rollout status deployment/kept --timeout=90s")?;
    let containers = machine.kubectl(CONTAINERS)?;

    machine.run("xebec upgrade --settle 0s xebec-*.rpm")?;
    machine.run("rpm --verify xebec")?;
    ensure!(containers == machine.kubectl(CONTAINERS)?);

    machine.run("rpm --erase xebec; test -f /etc/xebec/server.yaml")?;
    machine.run("! pgrep 'xebec|containerd|httpd'")?;
    machine.run(INSTALL)?;
    machine
        .run("xebec uninstall --purge; rpm --erase xebec")
        .map(drop)
}
