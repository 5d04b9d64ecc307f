//! Tests that the commands and the web page keep working when the master in their kubeconfig is lost.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tests::{Background, Curl, Machine, Network, binary, eventually, ready_nodes, token};

use super::Workstation;

const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// Logs in to the running `xebec ui` process `page` with the link that it prints, and starts a curl that streams the UI's table rows as the
/// browser would.
fn rows_of(page: &mut Background) -> Result<Background> {
    page.says("#token=", WAIT_TIMEOUT)?;
    let (url, token) = page.so_far().iter().find_map(|line| line.split_once("#token=")).context("no link")?;
    let curl = |path: &str, token: &str| Curl::new(format!("{url}{path}")).args(["--oauth2-bearer", token]);
    let session = curl("session", token).post("").ok()?;
    curl("rows", &session).stream()
}

#[test]
fn commands_and_web_page_fail_over_to_another_master() -> Result<()> {
    let network = Network::new()?;
    let mut flags = vec!["--disable-agent".to_owned()];
    let mut first = Machine::start(network.host(11)?, "server", "m1", &flags)?;
    ready_nodes(&first.kubectl()?, 0)?;
    flags.push(format!("--join=https://{}:6443", first.host.address));
    flags.push(format!("--token={}", token(&first.kubeconfig(), &["create", "--role=server"])?.trim()));
    let mut second = Machine::start(network.host(12)?, "server", "m2", &flags)?;
    let kubectl = second.kubectl()?;
    let _third = Machine::start(network.host(13)?, "server", "m3", &flags)?;
    eventually("three masters", WAIT_TIMEOUT, || {
        kubectl.run("get endpointslice kubernetes -o jsonpath={.endpoints[2]}")?;
        let members = tests::xebec(kubectl.kubeconfig(), &["member", "list"])?;
        ensure!(members.matches("voter").count() == 2, "{members}");
        Ok(())
    })?;

    // The master's machine needs no earlier command. A laptop learns the addresses from its first one.
    let (master, laptop) = (Workstation::with_master(first.data_dir())?, Workstation::new()?);
    laptop.write(".kube/config", std::fs::read(first.kubeconfig())?)?;
    eventually("a first command", WAIT_TIMEOUT, || laptop.says("report -", "m3"))?;
    let mut page = Background::start(Command::new(binary()?).args(["ui", "--kubeconfig"]).arg(first.kubeconfig()))?;
    let mut rows = rows_of(&mut page)?;
    rows.says("Master//m3", WAIT_TIMEOUT)?;

    // As after a power cut, no connection is closed.
    first.host.set_plugged(false)?;
    rows.says("1 of 3 masters is down", WAIT_TIMEOUT)?;
    eventually("a write", WAIT_TIMEOUT, || kubectl.run("create service clusterip later --tcp=80"))?;
    rows.says("Service/default/later", WAIT_TIMEOUT)?;
    eventually("the laptop", WAIT_TIMEOUT, || laptop.says("token list", "using the master at"))?;

    first.kill()?;
    first.host.set_plugged(true)?;
    eventually("all commands", WAIT_TIMEOUT, || master.reaches_the_cluster(""))?;
    ensure!(!master.run("status --check api")?.success);
    eventually("the status", WAIT_TIMEOUT, || {
        let printed = laptop.run("status -o json")?;
        let status: Value = serde_json::from_str(&printed.stdout)?;
        let up = [0, 1, 2].map(|at| status["masters"][at]["up"] == true);
        ensure!(up == [false, true, true] && status["healthy"] == false && !printed.success, "{status}");
        Ok(())
    })
}
