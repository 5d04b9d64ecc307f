//! Tests that no restore, reset or start ends a healthy cluster by mistake, or leaves a second one unnoticed.

use std::fs;

use anyhow::{Context, Result, ensure};
use tests::{Machine, Network, binary, contains, eventually, released, run, xebec};

use super::restore::{WAIT_TIMEOUT, master, on, problems, serves, start, stops_for_good, three_masters, write};
use crate::masters::continuous_backup::prepare;

#[test]
fn reset_of_a_stopped_master_is_refused_while_the_others_have_a_quorum() -> Result<()> {
    let network = Network::new()?;
    let [mut first, _second, mut third] = three_masters(&network, &[])?;
    third.kill()?;
    eventually("two masters write", WAIT_TIMEOUT, || write(&first.kubectl()?, "newer"))?;
    let rejection = on(&third, &["cluster", "reset"]).expect_err("it would lose a write");
    contains(&format!("{rejection:#}"), "its cluster has a quorum")?;
    start(&mut third)?;
    third.kubectl()?.run("get configmap newer")?;
    third.kill()?;
    let printed = on(&third, &["cluster", "reset", "--accept-data-loss"])?;
    contains(&printed, &format!("{}:2380 responds", first.host.address))?;
    start(&mut third)?;
    stops_for_good(&mut first)
}

#[test]
fn reset_master_makes_no_new_peer_ca_while_its_former_peers_run() -> Result<()> {
    let network = Network::new()?;
    let [mut first, mut second, mut third] = three_masters(&network, &[])?;
    first.kill()?;
    on(&first, &["cluster", "reset", "--accept-data-loss"])?;
    let key = first.data_dir().join("server/tls/etcd/peer-ca.key");
    let former = fs::read(&key)?;
    [key.with_extension("crt"), key.clone()].iter().try_for_each(fs::remove_file)?;
    let refused = run(first.host.command("timeout").arg("60").arg(binary()?).args(&first.arguments), "")?;
    contains(&refused.stderr, "would leave them as a second cluster")?;
    second.kill()?;
    third.kill()?;
    start(&mut first)?;
    ensure!(fs::read(&key)? != former, "the CA is not new");
    Ok(())
}

/// Restores a snapshot of `original` on a spare machine under the original's name, and checks that this makes a copy.
fn rehearse_beside(network: &Network, original: &mut Machine) -> Result<Machine> {
    let snapshot = on(original, &["snapshot", "save"])?;
    let token = fs::read_to_string(original.data_dir().join("server/token"))?;
    let mut spare = prepare(network, 31, "master-1", &[])?;
    contains(&on(&spare, &["cluster", "restore", &snapshot, "--token", token.trim()])?, "runs a copy")?;
    // Neither silence nor a reset or a second test makes a copy the cluster.
    for next in [&["cluster", "reset"][..], &["cluster", "restore", &snapshot], &[]] {
        original.host.set_plugged(false)?;
        start(&mut spare)?;
        original.host.set_plugged(true)?;
        contains(&xebec(&spare.kubeconfig(), &["cluster", "settings"])?, "This cluster is a copy")?;
        let contents = fs::read_to_string(spare.data_dir().join("server/memberships.json")).unwrap_or("[]".into());
        ensure!(contents == "[]", "the copy has recorded {contents}");
        if !next.is_empty() {
            spare.kill()?;
            original.host.set_plugged(false)?;
            on(&spare, next)?;
        }
    }
    eventually("the original is healthy", WAIT_TIMEOUT, || xebec(&original.kubeconfig(), &["status"]))?;
    write(&original.kubectl()?, "after-the-rehearsal").map(|_| spare)
}

#[test]
fn restore_under_the_name_of_a_healthy_master_makes_a_copy() -> Result<()> {
    let network = Network::new()?;
    let mut original = master(network.host(11)?, "master-1", &[])?;
    let copy = rehearse_beside(&network, &mut original)?;

    // The copy's data does not turn the original into a copy.
    let snapshot = on(&copy, &["snapshot", "save"])?;
    original.kill()?;
    on(&original, &["cluster", "restore", &snapshot])?;
    on(&copy, &["cluster", "promote"])?;
    start(&mut original)?;
    ensure!(!xebec(&original.kubeconfig(), &["cluster", "settings"])?.contains("This cluster is a copy"));
    eventually("the promoted copy notices the original", WAIT_TIMEOUT, || {
        contains(&problems(&copy)?, "another cluster")
    })?;
    write(&original.kubectl()?, "beside-the-promoted-copy").map(drop)
}

#[test]
fn restore_under_the_name_of_a_healthy_master_of_the_last_release_makes_a_copy() -> Result<()> {
    let (network, directory) = (Network::new()?, tempfile::tempdir()?);
    let Some(old) = released(&directory)? else {
        return Ok(());
    };
    let mut original = prepare(&network, 11, "master-1", &[])?;
    original.program = old;
    start(&mut original)?;
    rehearse_beside(&network, &mut original).map(drop)
}

#[test]
fn restore_on_a_master_that_was_removed_while_it_was_off_makes_a_copy() -> Result<()> {
    let network = Network::new()?;
    let [first, mut second, mut retired] = three_masters(&network, &[])?;
    let snapshot = on(&first, &["snapshot", "save"])?;
    retired.kill()?;
    eventually("it is removed", WAIT_TIMEOUT, || xebec(&first.kubeconfig(), &["member", "remove", "master-3"]))?;
    contains(&on(&retired, &["cluster", "restore", &snapshot])?, "runs a copy")?;
    start(&mut retired)?;
    contains(&xebec(&retired.kubeconfig(), &["cluster", "settings"])?, "This cluster is a copy")?;
    write(&second.kubectl()?, "after-the-rehearsal").map(drop)
}

#[test]
fn restore_is_undone_by_a_restore_of_the_replaced_store() -> Result<()> {
    let network = Network::new()?;
    let [mut first, mut second, mut third] = three_masters(&network, &[])?;
    let snapshot = on(&first, &["snapshot", "save"])?;
    write(&first.kubectl()?, "newer")?;
    let mut source = snapshot;
    for has_newer in [false, true] {
        first.kill()?;
        let printed = on(&first, &["cluster", "restore", &source])?;
        let aside = printed.split(['/', ';']).skip_while(|part| *part != "replaced").nth(1).context("no folder")?;
        source = format!("replaced/{aside}");
        start(&mut first)?;
        ensure!(first.kubectl()?.try_run("get configmap newer", "")?.success == has_newer);
        for other in [&mut second, &mut third] {
            stops_for_good(other)?;
            on(other, &["cluster", "rejoin"])?;
            start(other)?;
        }
    }
    Ok(())
}

#[test]
fn sole_master_without_its_store_founds_no_cluster_and_is_restored_from_a_replaced_one() -> Result<()> {
    let network = Network::new()?;
    let mut master = master(network.host(11)?, "master-1", &[])?;
    let (server, kubectl) = (master.data_dir().join("server"), master.kubectl()?);
    let seen = write(&kubectl, "kept")?;
    master.kill()?;
    fs::create_dir_all(server.join("replaced/by-hand"))?;
    fs::rename(server.join("store"), server.join("replaced/by-hand/store"))?;
    // A master of 0.6 has neither.
    for name in ["keys.json", "memberships.json"] {
        fs::remove_file(server.join(name))
            .or_else(|error| if server.join(name).exists() { Err(error) } else { Ok(()) })?;
    }
    let refused = run(master.host.command("timeout").arg("60").arg(binary()?).args(&master.arguments), "")?;
    contains(&refused.stderr, "`xebec cluster restore SNAPSHOT`")?;
    ensure!(!refused.success && !server.join("store/store.json").exists());
    on(&master, &["cluster", "restore", "replaced/by-hand"])?;
    start(&mut master)?;
    kubectl.run("get configmap kept")?;
    ensure!(write(&kubectl, "later")? > seen + 1_000_000, "the revision was not raised");
    Ok(())
}

#[test]
fn masters_that_were_each_restored_report_each_other_until_one_cluster_is_left() -> Result<()> {
    let network = Network::new()?;
    let mut masters = three_masters(&network, &[])?;
    let snapshot = on(&masters[0], &["snapshot", "save"])?;
    let token = fs::read_to_string(masters[0].data_dir().join("server/token"))?;
    masters.iter_mut().try_for_each(Machine::kill)?;
    let [first, second, third] = &mut masters;
    for master in [&mut *first, &mut *second] {
        on(master, &["cluster", "restore", &snapshot])?;
    }
    first.spawn()?;
    start(second)?;
    serves(first)?;
    for master in [&*first, &*second] {
        eventually("the other cluster is reported", WAIT_TIMEOUT, || contains(&problems(master)?, "another cluster"))?;
    }
    // A test copy at a former master's address is no problem.
    fs::remove_dir_all(third.data_dir().join("server"))?;
    on(third, &["cluster", "restore", &snapshot, "--token", token.trim()])?;
    start(third)?;
    second.kill()?;
    eventually("the problem ends", WAIT_TIMEOUT, || xebec(&first.kubeconfig(), &["status"]).map(drop))
}
