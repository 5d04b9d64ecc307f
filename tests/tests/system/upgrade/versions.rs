//! Tests clusters whose masters run different versions of Xebec: which version changes are rejected.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{Kubectl, Machine, Network, RELEASES, binary, contains, eventually, released_at, run, xebec};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts three masters with the binary `old`. Returns a kubectl for the first master, and the three machines.
fn three_masters(old: &Path, network: &Network) -> Result<(Kubectl, Vec<Machine>)> {
    let start = |last, name, flags: &[String]| {
        Machine::start_program(old.to_owned(), network.host(last)?, "server", name, flags)
    };
    let mut flags = vec!["--disable-agent".to_owned()];
    let mut first = start(11, "first", &flags)?;
    let kubectl = first.kubectl()?;
    let kubeconfig = first.kubeconfig();
    let old_xebec = |arguments: &[&str]| {
        let mut command = Command::new(old);
        command.args(arguments).arg("--kubeconfig").arg(&kubeconfig);
        run(&mut command, "")?.ok()
    };
    let secret = old_xebec(&["token", "create", "--role=server"])?;
    flags.extend([format!("--join=https://{}:6443", first.host.address), format!("--token={}", secret.trim())]);
    let mut masters = vec![first];
    for (last, name) in [(12, "second"), (13, "third")] {
        let mut master = start(last, name, &flags)?;
        master.kubectl()?;
        eventually("it votes and lives", WAIT_TIMEOUT, || {
            let endpoints = kubectl.run("get endpoints kubernetes -o yaml")?;
            contains(&endpoints, &master.host.address.to_string())?;
            let members = old_xebec(&["member", "list"])?;
            ensure!(!members.contains("learner"), "{members}");
            Ok(())
        })?;
        masters.push(master);
    }
    Ok((kubectl, masters))
}

#[test]
fn cluster_can_skip_a_minor_version_only_while_all_masters_are_stopped() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let Some(old) = released_at(RELEASES[RELEASES.len() - 2], &directory)? else {
        return Ok(());
    };
    let network = Network::new()?;
    let (kubectl, mut masters) = three_masters(&old, &network)?;
    masters[0].upgrade(binary()?)?;
    let mut refused = masters[0].process.take().context("not running")?;
    eventually("it ends", WAIT_TIMEOUT, || refused.ended()?.context("it runs"))?;
    contains(&refused.tail(), "one minor version at a time")?;
    let version = std::fs::read_to_string(masters[0].data_dir().join("server/version"))?;
    ensure!(version.trim() != env!("CARGO_PKG_VERSION"), "the rejected start has marked the data as its own");

    // Killed, so that their leases stay in the store.
    masters[1].kill()?;
    masters[2].kill()?;
    for master in &mut masters[..2] {
        master.program = binary()?;
        master.spawn()?;
    }
    eventually("the cluster is back", WAIT_TIMEOUT, || kubectl.run("create configmap back"))?;
    let kubeconfig = masters[0].kubeconfig();
    eventually("it is removed", WAIT_TIMEOUT, || xebec(&kubeconfig, &["member", "remove", "third"]).map(drop))
}

#[test]
fn server_refuses_a_data_directory_from_a_much_later_xebec_version_and_leaves_it_unchanged() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let server = directory.path().join("server");
    std::fs::create_dir(&server)?;
    std::fs::write(server.join("version"), "0.99.1\n")?;
    let mut command = Command::new(binary()?);
    command.args(["server", "--disable-agent", "--bind-address=127.0.0.1", "--data-dir"]);
    contains(&run(command.arg(directory.path()), "")?.stderr, "go to 0.98 first")?;
    ensure!(std::fs::read_dir(server)?.count() == 1);
    Ok(())
}
