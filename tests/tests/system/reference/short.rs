//! The short variant of the reference cluster test, with one master and one node that is full of pods. It checks that the pods are not
//! disrupted when Xebec restarts or crashes.

use anyhow::{Result, ensure};
use tests::{Curl, Machine, Network, binary, eventually, ready_nodes, token};

use super::findings::{errors, unexplained};
use super::site::{FULL, version};
use super::state::State;
use super::{TIMEOUT, full_node};

#[test]
#[ignore = "slow"]
fn pods_on_a_full_node_are_not_disrupted_by_a_xebec_restart_or_crash() -> Result<()> {
    run(full_node::DEFAULT_PODS)
}

pub fn run(pods: usize) -> Result<()> {
    let network = Network::new()?;
    let host = network.host(11)?;
    let server = format!("--server=https://{}:6443", host.address);
    let flags = [format!("--advertise-address={}", host.address), "--disable-agent".to_owned()];
    let mut master = Machine::start(host, "server", "master", &flags)?;
    let kubectl = master.kubectl()?;
    let token = eventually("a token is made", TIMEOUT, || token(kubectl.kubeconfig(), &["create"]))?;
    let flags = [
        server,
        format!("--token={}", token.trim()),
        format!("--max-pods={pods}"),
        // However full the machine's disk is, no image is collected.
        "--image-gc-high-threshold=100".to_owned(),
    ];
    let mut agent = Machine::start(network.host(21)?, "agent", FULL, &flags)?;
    ready_nodes(&kubectl, 1)?;
    full_node::fill(&kubectl, FULL, pods)?;
    let settled = || eventually("all pods are ready", TIMEOUT, || State::settled(&kubectl));
    let before = settled()?;

    // A change that reaches the last pod shows that the agent has processed its pods again.
    let deliver = |agent: &Machine, text: &str| -> Result<()> {
        eventually("the agent is healthy", TIMEOUT, || {
            Curl::on(&agent.host, "http://127.0.0.1:10248/healthz").timeout_seconds(10).ok()
        })?;
        full_node::change_page(&kubectl, pods - 1, text)
    };
    agent.upgrade(binary()?)?;
    deliver(&agent, "restarted")?;
    agent.kill()?;
    master.kill()?;
    agent.spawn()?;
    master.spawn()?;
    deliver(&agent, "crashed")?;

    let mut found = unexplained(&settled()?.changes_since(&before), &[]);
    for machine in [&master, &agent] {
        let log = std::fs::read_to_string(machine.log())?;
        let errors = errors(&log, &version(&machine.program)?);
        found.extend(errors.into_iter().map(str::to_owned));
    }
    ensure!(found.is_empty(), "{}", found.join("\n"));
    Ok(())
}
