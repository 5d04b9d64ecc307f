//! Runs the real ufw and firewalld on a test host, each with a private configuration. Needs root.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use testbed::{Host, Network, Process, cache, eventually, run};

use crate::pages::block;

/// The address range of the machines in the manual's examples.
const EXAMPLE_RANGE: &str = "192.0.2.0/24";

/// A script that installs ufw into the directory `$1` from its unpacked package in `$2`, as the package's installation would. It configures
/// ufw not to change the machine's sysctls.
const INSTALL: &str = r#"cp -a "$2/." "$1"; cd "$1"
    cp usr/share/ufw/iptables/*.rules usr/share/ufw/ufw.conf etc/ufw/; sed -i 's/^IPT_SYSCTL=.*/IPT_SYSCTL=/' etc/default/ufw"#;
const UFW: &str = r#"root=$1; ufw() { PYTHONPATH=$root/usr/lib/python3/dist-packages python3 "$root/usr/sbin/ufw" --rootdir="$root" --datadir="$root" "$@"; }"#;

/// A script that runs the firewalld installed below the root directory `$1`, with a separate configuration. Its D-Bus socket is an abstract
/// one, so it is private to the network namespace.
const FIREWALLD: &str = r#"root=$1
    for folder in run var/log etc/firewalld/{zones,policies}; do mount -t tmpfs -o X-mount.mkdir tmpfs "$root/$folder"; done
    mount -t proc proc "$root/proc"; mount --bind /dev "$root/dev"
    chroot "$root" dbus-daemon --session --address=$DBUS_SYSTEM_BUS_ADDRESS --fork
    chroot "$root" firewalld --nofork --nopid"#;
const BUS: &str = "DBUS_SYSTEM_BUS_ADDRESS=unix:abstract=firewalld";
/// The timeout for firewalld's start on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// One installation of ufw. Its rules stay in the host's kernel when it is dropped.
pub struct Ufw {
    root: tempfile::TempDir,
}

impl Ufw {
    /// Installs ufw, which is not enabled yet.
    pub fn install(host: &Host) -> Result<Self> {
        let root = tempfile::tempdir()?;
        let ufw = Self { root };
        ufw.sh(host, INSTALL)?;
        Ok(ufw)
    }

    /// Runs a script on the host, in which `ufw` refers to this installation.
    pub fn sh(&self, host: &Host, script: &str) -> Result<String> {
        let package = cache().context("no cache directory")?.join("ufw");
        ensure!(package.exists(), "ufw is missing: run scripts/setup-slow-tests.sh");
        let mut command = host.command("sh");
        command.args(["-ec", &format!("{UFW}\n{script}"), "sh"]);
        run(command.arg(self.root.path()).arg(package), "")?.ok()
    }
}

/// The programs of firewalld, for any number of hosts.
pub struct Firewalld {
    root: PathBuf,
    programs: tempfile::TempDir,
}

impl Firewalld {
    pub fn install() -> Result<Self> {
        let root = cache().context("no cache directory")?.join("firewalld");
        ensure!(root.exists(), "firewalld is missing: run scripts/setup-slow-tests.sh");
        let programs = tempfile::tempdir()?;
        let program = programs.path().join("firewall-cmd");
        let client = format!("#!/bin/sh\n{BUS} exec chroot '{}' /usr/bin/firewall-cmd \"$@\"\n", root.display());
        std::fs::write(&program, client)?;
        std::fs::set_permissions(&program, Permissions::from_mode(0o755))?;
        Ok(Self { root, programs })
    }

    /// Returns the `PATH` with which an agent finds `firewall-cmd`.
    pub fn path(&self) -> Result<String> {
        Ok(format!("{}:{}", self.programs.path().display(), std::env::var("PATH")?))
    }

    /// Starts the daemon with its default configuration. Its rules stay in the host's kernel when it is dropped.
    pub fn start(&self, host: &Host) -> Result<Process> {
        let mut daemon = host.command("env");
        daemon.args([BUS, "unshare", "--mount", "--pid", "--kill-child", "bash", "-ec", FIREWALLD, "bash"]);
        let log = self.programs.path().join(format!("{}.log", host.address));
        let daemon = Process::start(daemon.arg(&self.root), &log)?;
        eventually("firewalld runs", START_TIMEOUT, || self.sh(host, "firewall-cmd --state"))?;
        Ok(daemon)
    }

    /// Runs a script on the host, in which `firewall-cmd` talks to that host's daemon.
    pub fn sh(&self, host: &Host, script: &str) -> Result<String> {
        run(host.command("sh").args(["-ec", script]).env("PATH", self.path()?), "")?.ok()
    }
}

/// Returns a block of the manual's firewall commands as one shell line, with this network's range in place of the example's.
pub fn firewall_commands(network: &Network, page: &str, heading: &str, number: usize) -> Result<String> {
    firewall_commands_for(&format!("{}/24", network.address(0)), page, heading, number)
}

/// Returns the commands like [`firewall_commands`], for a range of either IP family.
pub fn firewall_commands_for(range: &str, page: &str, heading: &str, number: usize) -> Result<String> {
    let commands = block(page, heading, number)?.join(" && ").replace(EXAMPLE_RANGE, range);
    Ok(if range.contains(':') { commands.replace("family=ipv4", "family=ipv6") } else { commands })
}
