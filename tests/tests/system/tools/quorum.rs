//! Tests what the commands and a joining agent report while the cluster has no quorum.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tests::{Machine, Network, contains, eventually, ready_nodes, token, xebec};

use super::Workstation;

const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const ADVICE: &str = "if the cluster has no quorum, start the other masters";
const PRE_SHARED: &str = "--token=a-long-pre-shared-token";

#[test]
fn without_a_quorum_commands_end_within_seconds_and_advise_starting_the_other_masters() -> Result<()> {
    let network = Network::new()?;
    let mut flags = vec!["--disable-agent".to_owned(), PRE_SHARED.to_owned()];
    let mut first = Machine::start(network.host(11)?, "server", "m1", &flags)?;
    ready_nodes(&first.kubectl()?, 0)?;
    let url = format!("https://{}:6443", first.host.address);
    let generated = token(&first.kubeconfig(), &["create"])?;
    flags.push(format!("--join={url}"));
    let mut second = Machine::start(network.host(12)?, "server", "m2", &flags)?;
    let mut third = Machine::start(network.host(13)?, "server", "m3", &flags)?;
    eventually("three voters", WAIT_TIMEOUT, || {
        let members = xebec(&first.kubeconfig(), &["member", "list"])?;
        ensure!(members.matches("voter").count() == 2, "{members}");
        Ok(())
    })?;
    second.kill()?;
    third.kill()?;
    // The master is still ready when the command begins, and is not when the command's reads have timed out.
    let station = Workstation::with_master(first.data_dir())?;
    station.says("status", "API: not ready")?;

    let mut agents = Vec::new();
    for (last, name, token) in [(14, "a1", PRE_SHARED.to_owned()), (15, "a2", format!("--token={}", generated.trim()))]
    {
        let flags = [format!("--server={url}"), token];
        agents.push(Machine::start(network.host(last)?, "agent", name, &flags)?);
    }
    for agent in &agents {
        eventually("the agent's advice", WAIT_TIMEOUT, || contains(&std::fs::read_to_string(agent.log())?, ADVICE))?;
    }

    let check = format!("check agent --data-dir new --server {url} --token");
    for (command, expected) in [
        ("kubeconfig".to_owned(), "current-context: xebec-"),
        ("token create".to_owned(), ADVICE),
        ("token list".to_owned(), ADVICE),
        ("history".to_owned(), ADVICE),
        ("undo configmap/a --timeout 1s".to_owned(), ADVICE),
        (format!("{check} {}", generated.trim()), ADVICE),
        (format!("{check} a-wrong-pre-shared-token"), "the token may be wrong"),
    ] {
        let began = Instant::now();
        station.says(&command, expected)?;
        let seconds = began.elapsed().as_secs();
        ensure!(seconds < 30, "xebec {command} took {seconds} s");
    }
    Ok(())
}
