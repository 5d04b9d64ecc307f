//! The manual's commands with the real ufw, and the check that notices a firewall between pods and the API. Needs root.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{Machine, Network, binary, block, cache, contains, eventually, ready_nodes, run};

/// What a busy machine may take for one step.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The machines of the manual's example.
const EXAMPLE_RANGE: &str = "192.0.2.0/24";

/// What the package's installation does, in the directory `$1`. The machine's sysctls are left alone.
const INSTALL: &str = r#"cp -a "$2/." "$1"; cd "$1"
    cp usr/share/ufw/iptables/*.rules usr/share/ufw/ufw.conf etc/ufw/; sed -i 's/^IPT_SYSCTL=.*/IPT_SYSCTL=/' etc/default/ufw"#;
const UFW: &str = r#"root=$1; ufw() { PYTHONPATH=$root/usr/lib/python3/dist-packages python3 "$root/usr/sbin/ufw" --rootdir="$root" --datadir="$root" "$@"; }"#;

/// Runs a script on the host, in which `ufw` is the one below `root`.
fn sh(machine: &Machine, root: &Path, script: &str) -> Result<String> {
    let package = cache().context("no cache directory")?.join("ufw");
    ensure!(
        package.exists(),
        "ufw is missing: run scripts/setup-tests.sh"
    );
    let mut command = machine.host.command("sh");
    command.args(["-ec", &format!("{UFW}\n{script}"), "sh"]);
    run(command.arg(root).arg(package), "")?.ok()
}

fn preflight(machine: &Machine) -> Result<String> {
    let mut command = machine.host.command(binary()?);
    Ok(run(command.arg("check").args(&machine.arguments), "")?.stdout)
}

#[test]
fn pods_reach_the_api_behind_the_manuals_ufw_rules_and_a_check_notices_when_they_do_not()
-> Result<()> {
    let (network, root) = (Network::new()?, tempfile::tempdir()?);
    let mut master = Machine::start(network.host(10)?, "server", "master", &[])?;
    let kubectl = master.kubectl()?;
    ready_nodes(&kubectl, 1)?;
    let sh = |script: &str| sh(&master, root.path(), script);
    sh(&format!("{INSTALL}\nufw --force enable"))?;

    let range = format!("{}/24", network.address(0));
    let manual = block("docs/requirements.md", "Open the firewall", 0)?;
    let commands = manual.join(" && ").replace(EXAMPLE_RANGE, &range);
    contains(&preflight(&master)?, &format!("fix: {commands}\n"))?;
    sh(&commands)?;
    contains(&preflight(&master)?, "ok       firewall")?;

    eventually("the pod is accepted", TIMEOUT, || {
        kubectl.run("run client --image=xebec-example:1 --command -- sleep 3600")
    })?;
    for target in [
        "10.43.0.1 443".to_owned(),
        format!("{} 10250", master.host.address),
    ] {
        eventually(&target, TIMEOUT, || {
            kubectl.run(&format!("exec client -- nc -w 2 {target} -e true"))
        })?;
    }

    let healthz = || sh("curl -s --noproxy '*' http://127.0.0.1:10248/healthz");
    sh("ufw insert 1 deny from 10.42.0.0/16")?;
    eventually("the check fails", TIMEOUT, || {
        contains(
            &healthz()?,
            "pods cannot connect to the Service kubernetes at 10.43.0.1:443",
        )?;
        contains(&kubectl.run("get events -A")?, "PodsCannotReachAPI")
    })?;
    ready_nodes(&kubectl, 1)?;
    sh("ufw delete deny from 10.42.0.0/16")?;
    eventually("the check passes", TIMEOUT, || {
        ensure!(!healthz()?.contains("pods cannot connect"));
        Ok(())
    })
}
