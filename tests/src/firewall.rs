//! Runs the real ufw firewall on a test host, with a private configuration directory. Needs root.

use anyhow::{Context, Result, ensure};
use testbed::{Host, Network, cache, run};

use crate::pages::block;

/// The address range of the machines in the manual's examples.
const EXAMPLE_RANGE: &str = "192.0.2.0/24";

/// A script that installs ufw into the directory `$1` from its unpacked package in `$2`, as the package's installation would. It configures
/// ufw not to change the machine's sysctls.
const INSTALL: &str = r#"cp -a "$2/." "$1"; cd "$1"
    cp usr/share/ufw/iptables/*.rules usr/share/ufw/ufw.conf etc/ufw/; sed -i 's/^IPT_SYSCTL=.*/IPT_SYSCTL=/' etc/default/ufw"#;
const UFW: &str = r#"root=$1; ufw() { PYTHONPATH=$root/usr/lib/python3/dist-packages python3 "$root/usr/sbin/ufw" --rootdir="$root" --datadir="$root" "$@"; }"#;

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

/// Returns a block of the manual's firewall commands as one shell line, with this network's range in place of the example's.
pub fn firewall_commands(network: &Network, page: &str, heading: &str, number: usize) -> Result<String> {
    let range = format!("{}/24", network.address(0));
    let commands = block(page, heading, number)?.join(" && ");
    Ok(commands.replace(EXAMPLE_RANGE, &range))
}
