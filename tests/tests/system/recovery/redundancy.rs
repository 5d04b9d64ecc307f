//! Tests that whoever is about to leave three masters unable to lose one is told in time.

use anyhow::{Result, ensure};
use tests::{Network, PacketLoss, contains, eventually, token, xebec};

use super::restore::{WAIT_TIMEOUT, master, problems, three_masters};

#[test]
fn status_promises_no_failover_while_the_followers_cannot_reach_each_other() -> Result<()> {
    let network = Network::new()?;
    let [first, second, third] = three_masters(&network, &[])?;
    let promises = || contains(&xebec(&first.kubeconfig(), &["status"])?, "one master may fail");
    eventually("one master may fail", WAIT_TIMEOUT, promises)?;
    third.host.set_losses(&[PacketLoss { from: second.host.address, percent: 100 }])?;
    eventually("the leader names the link", WAIT_TIMEOUT, || {
        let status = problems(&first)?;
        contains(&status, "no master may fail now")?;
        contains(&status, "the master master-2 cannot reach it")
    })?;
    let removal = xebec(&first.kubeconfig(), &["member", "remove", "master-1"]);
    ensure!(removal.is_err_and(|error| format!("{error:#}").contains("no healthy majority")));
    third.host.set_losses(&[])?;
    eventually("one master may fail again", WAIT_TIMEOUT, promises)
}

#[test]
fn status_names_a_follower_whose_large_packets_do_not_reach_the_leader() -> Result<()> {
    let network = Network::new()?;
    let [leader, follower, _third] = three_masters(&network, &[])?;
    let rules = format!(
        "table ip mtu {{ chain in {{ type filter hook input priority 0; ip saddr {} meta length > 1450 drop; }}; }}\n",
        follower.host.address
    );
    tests::run(leader.host.command("nft").args(["-f", "-"]), &rules)?.ok()?;
    let names_it = || contains(&problems(&leader)?, "the master master-2 cannot reach it");
    eventually("the status names the link", WAIT_TIMEOUT, names_it)
}

#[test]
fn master_that_is_retired_as_in_k3s_is_named_by_the_deletion_the_status_and_a_join() -> Result<()> {
    let network = Network::new()?;
    let [mut first, _second, mut third] = three_masters(&network, &[])?;
    let kubectl = first.kubectl()?;
    let delete_node = |name: &str| {
        let node = serde_json::json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}});
        kubectl.run_with("create -f -", &node.to_string())?;
        anyhow::Ok(kubectl.try_run(&format!("delete node {name}"), "")?.stderr)
    };
    ensure!(delete_node("worker")?.is_empty());
    contains(&delete_node("master-3")?, "run `xebec member remove master-3`")?;
    third.kill()?;
    eventually("the status names the voter", WAIT_TIMEOUT, || {
        let status = problems(&first)?;
        // The command sees the closed port at once. A join gets the masters' view, which changes with their next probe.
        contains(&status, "2 of 3 voters are healthy")?;
        contains(&status, "has no Node, but still votes")
    })?;
    let join = [
        format!("--join=https://{}:6443", first.host.address),
        format!("--token={}", token(&first.kubeconfig(), &["create", "--role=server"])?.trim()),
    ];
    let fourth = master(network.host(14)?, "master-4", &join)?;
    contains(&std::fs::read_to_string(fourth.log())?, "the master master-3 does not respond and has no Node")?;
    xebec(&first.kubeconfig(), &["member", "remove", "master-3"])?;
    ensure!(delete_node("master-3")?.is_empty());
    Ok(())
}
