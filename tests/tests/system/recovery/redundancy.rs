//! Tests that whoever is about to leave three masters unable to lose one is told in time.

use anyhow::{Result, ensure};
use tests::{Machine, Network, PacketLoss, Process, binary, contains, eventually, token, xebec};

use super::restore::{WAIT_TIMEOUT, master, problems, three_masters, write};
use crate::masters::continuous_backup::prepare;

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
        // A master with --disable-agent has no Node either.
        ensure!(!status.contains("has no Node"), "{status}");
        contains(&status, "if it is permanently lost, run `xebec member remove")
    })?;
    let fourth = master(network.host(14)?, "master-4", &join_flags(&first, "server")?)?;
    contains(&std::fs::read_to_string(fourth.log())?, "the master master-3 does not respond and has no Node")?;
    xebec(&first.kubeconfig(), &["member", "remove", "master-3"])?;
    ensure!(delete_node("master-3")?.is_empty());
    Ok(())
}

#[test]
fn status_promises_no_failover_beside_a_witness_while_only_one_api_responds() -> Result<()> {
    let network = Network::new()?;
    let first = master(network.host(11)?, "master-1", &[])?;
    let second = master(network.host(12)?, "master-2", &join_flags(&first, "server")?)?;
    let host = network.host(13)?;
    let data = tempfile::tempdir()?;
    let mut command = host.command(binary()?);
    command.args(["witness", "--node-name=router", &format!("--advertise-address={}", host.address)]);
    command.args(join_flags(&first, "witness")?).arg("--data-dir").arg(data.path());
    let _witness = Process::start(&mut command, &data.path().join("log"))?;
    eventually("one master may fail", WAIT_TIMEOUT, || {
        contains(&xebec(&first.kubeconfig(), &["status"])?, "one master may fail")
    })?;
    second.host.ip("rule add ipproto tcp sport 6443 blackhole")?;
    let status = problems(&first)?;
    contains(&status, "does not respond")?;
    contains(&status, "no master may fail now")
}

#[test]
fn second_master_keeps_its_vote_while_it_cannot_write_the_copy_of_its_kubeconfig() -> Result<()> {
    let network = Network::new()?;
    let mut first = master(network.host(11)?, "master-1", &[])?;
    let folder = tempfile::tempdir()?;
    let copy = folder.path().join("kubeconfig");
    std::fs::create_dir(&copy)?;
    let flags = [join_flags(&first, "server")?, vec![format!("--write-kubeconfig={}", copy.display())]].concat();
    let second = master(network.host(12)?, "master-2", &flags)?;
    contains(&problems(&second)?, "correct --write-kubeconfig")?;
    write(&first.kubectl()?, "with-quorum")?;
    std::fs::remove_dir(&copy)?;
    eventually("the copy is written", WAIT_TIMEOUT, || xebec(&copy, &["status", "--check=api"]).map(drop))
}

#[test]
fn of_two_masters_that_join_under_one_name_at_once_only_one_becomes_a_member() -> Result<()> {
    let network = Network::new()?;
    let [first, _second, _third] = three_masters(&network, &[])?;
    let join = join_flags(&first, "server")?;
    let join = Vec::from_iter(join.iter().map(String::as_str));
    let mut twins = [prepare(&network, 14, "twin", &join)?, prepare(&network, 15, "twin", &join)?];
    for twin in &mut twins {
        // The member stays without a name until the leader reaches it.
        twin.host.ip("rule add ipproto tcp dport 2380 blackhole")?;
        twin.host.ip("rule add ipproto tcp sport 2380 blackhole")?;
        twin.spawn()?;
    }
    for twin in &twins {
        eventually("the join has a response", WAIT_TIMEOUT, || {
            let log = std::fs::read_to_string(twin.log())?;
            contains(&log, "joining as an additional master").or_else(|_| contains(&log, "another name"))
        })?;
    }
    // A join that is stuck holds up no other.
    let mut sixth = master(network.host(16)?, "master-6", &join_flags(&first, "server")?)?;
    write(&sixth.kubectl()?, "beside-a-stuck-join")?;
    for twin in &mut twins {
        twin.host.ip("rule delete ipproto tcp dport 2380 blackhole")?;
        twin.host.ip("rule delete ipproto tcp sport 2380 blackhole")?;
        // A new member that reaches no other exits, as in etcd, and its service starts it again.
        twin.kill()?;
        twin.spawn()?;
    }
    eventually("one is refused", WAIT_TIMEOUT, || {
        let logs = std::fs::read_to_string(twins[0].log())? + &std::fs::read_to_string(twins[1].log())?;
        contains(&logs, "give this one another name")
    })?;
    eventually("the other has started", WAIT_TIMEOUT, || {
        let members = xebec(&first.kubeconfig(), &["member", "list"])?;
        ensure!(members.matches("twin").count() == 1 && !members.contains("unstarted"), "{members}");
        Ok(())
    })
}

fn join_flags(master: &Machine, role: &str) -> Result<Vec<String>> {
    let token = token(&master.kubeconfig(), &["create", "--role", role])?;
    Ok(vec![format!("--join=https://{}:6443", master.host.address), format!("--token={}", token.trim())])
}
