//! Tests that no restore, reset or start ends a healthy cluster by mistake, or leaves a second one unnoticed.

use std::fs;
use std::process::Command;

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

/// Restores a snapshot of `original` on a spare machine under the original's name, and checks that a test copy stays one.
fn rehearse_beside(network: &Network, original: &mut Machine) -> Result<Machine> {
    let snapshot = on(original, &["snapshot", "save"])?;
    let token = fs::read_to_string(original.data_dir().join("server/token"))?;
    let mut spare = prepare(network, 31, "master-1", &[])?;
    contains(
        &on(&spare, &["cluster", "restore", &snapshot, "--test-copy", "--token", token.trim()])?,
        "runs a test copy",
    )?;
    // Neither silence nor a reset or a second test makes a copy the cluster.
    for next in [&["cluster", "reset"][..], &["cluster", "restore", "--test-copy", &snapshot], &[]] {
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
fn test_copy_under_the_name_of_a_healthy_master_leaves_it_alone() -> Result<()> {
    let network = Network::new()?;
    let mut original = master(network.host(11)?, "master-1", &[])?;
    let mut copy = rehearse_beside(&network, &mut original)?;

    // The copy's data does not turn the original into a copy.
    let snapshot = on(&copy, &["snapshot", "save"])?;
    original.kill()?;
    copy.kill()?;
    on(&original, &["cluster", "restore", "--replace", &snapshot])?;
    on(&copy, &["cluster", "promote"])?;
    start(&mut copy)?;
    copy.host.set_plugged(false)?;
    start(&mut original)?;
    ensure!(!xebec(&original.kubeconfig(), &["cluster", "settings"])?.contains("This cluster is a copy"));
    copy.host.set_plugged(true)?;
    eventually("the promoted copy notices the original", WAIT_TIMEOUT, || {
        contains(&problems(&copy)?, "another cluster")
    })?;
    write(&original.kubectl()?, "beside-the-promoted-copy").map(drop)
}

/// The last release makes a copy of every recovery under a new name and address, and nodes may depend on that cluster.
#[test]
fn copy_that_the_last_release_has_made_unasked_keeps_its_port_and_says_what_it_is() -> Result<()> {
    let (network, directory) = (Network::new()?, tempfile::tempdir()?);
    let Some(old) = released(&directory)? else {
        return Ok(());
    };
    let mut lost = prepare(&network, 11, "master-1", &[])?;
    lost.program.clone_from(&old);
    start(&mut lost)?;
    let snapshot = on(&lost, &["snapshot", "save"])?;
    let token = fs::read_to_string(lost.data_dir().join("server/token"))?;
    let mut rescue = prepare(&network, 12, "rescue", &[])?;
    let restore = ["cluster", "restore", &snapshot, "--token", token.trim()];
    contains(&format!("{:?}", on(&rescue, &[&restore[..], &["--replace"]].concat())), "has a quorum")?;
    lost.kill()?;
    run(rescue.host.command(&old).args(restore).arg("--data-dir").arg(rescue.data_dir()), "")?.ok()?;
    rescue.program.clone_from(&old);
    start(&mut rescue)?;
    let kubeconfig = directory.path().join("kubeconfig");
    fs::copy(rescue.kubeconfig(), &kubeconfig)?;
    rescue.upgrade(binary()?)?;
    eventually("it says that it is a copy", WAIT_TIMEOUT, || contains(&problems(&rescue)?, "this cluster is a copy"))?;
    // The check fails before the API starts.
    eventually("it serves at its former port", WAIT_TIMEOUT, || xebec(&kubeconfig, &["status", "--check=api"]))?;

    // The last release starts on a restore that this one has made.
    rescue.kill()?;
    on(&rescue, &[&restore[..], &["--replace"]].concat())?;
    rescue.program = old;
    start(&mut rescue)?;
    ensure!(!xebec(&kubeconfig, &["cluster", "settings"])?.contains("This cluster is a copy"));
    Ok(())
}

#[test]
fn one_of_three_masters_is_restored_neither_as_a_replacement_nor_as_a_copy_while_the_others_work() -> Result<()> {
    let network = Network::new()?;
    let [first, mut second, mut third] = three_masters(&network, &[])?;
    let snapshot = on(&first, &["snapshot", "save"])?;
    third.kill()?;
    for is_removed in [false, true] {
        if is_removed {
            eventually("it is removed", WAIT_TIMEOUT, || {
                xebec(&first.kubeconfig(), &["member", "remove", "master-3"])
            })?;
        }
        eventually("two masters work", WAIT_TIMEOUT, || write(&second.kubectl()?, &format!("removed-{is_removed}")))?;
        for (purpose, reason) in [("--replace", "has a quorum"), ("--test-copy", "is the address of a master")] {
            contains(&format!("{:?}", on(&third, &["cluster", "restore", &snapshot, purpose])), reason)?;
        }
    }
    contains(&format!("{:?}", on(&third, &["cluster", "restore", "--replace"])), "specify a FILE")?;
    ensure!(!third.data_dir().join("server/replaced").exists(), "a refused restore has changed the master");
    Ok(())
}

#[test]
fn masters_that_were_restored_together_as_in_etcd_each_wait_for_replace_and_stay_one_cluster() -> Result<()> {
    let network = Network::new()?;
    let mut masters = three_masters(&network, &[])?;
    let snapshot = on(&masters[0], &["snapshot", "save"])?;
    masters.iter_mut().try_for_each(Machine::kill)?;
    let urls = masters.each_ref().map(|master| format!("https://{}:2380", master.host.address));
    let members = Vec::from_iter((1..).zip(&urls).map(|(number, url)| format!("master-{number}={url}"))).join(",");
    for ((number, master), url) in (1..).zip(&mut masters).zip(&urls) {
        let store = master.data_dir().join("server/store");
        fs::remove_dir_all(&store)?;
        let mut restore = Command::new(binary()?);
        restore.args([
            "snapshot",
            "restore",
            &snapshot,
            "--initial-cluster",
            &members,
            "--initial-advertise-peer-urls",
            url,
        ]);
        run(restore.arg(format!("--name=master-{number}")).arg("--data-dir").arg(store), "")?.ok()?;
        master.spawn()?;
        eventually("it waits", WAIT_TIMEOUT, || {
            contains(&fs::read_to_string(master.log())?, "nobody has said what for")
        })?;
    }
    // The last choice is made while the first two have a quorum.
    for (at, master) in masters.iter().enumerate() {
        on(master, &["cluster", "restore", "--replace"])?;
        if at > 0 {
            serves(master)?;
        }
    }
    write(&masters[0].kubectl()?, "shared")?;
    masters[2].kubectl()?.run("get configmap shared").map(drop)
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
        second.kill()?;
        let printed = on(&first, &["cluster", "restore", "--replace", &source])?;
        let aside = printed.split(['/', ';']).skip_while(|part| *part != "replaced").nth(1).context("no folder")?;
        source = format!("replaced/{aside}");
        start(&mut first)?;
        ensure!(first.kubectl()?.try_run("get configmap newer", "")?.success == has_newer);
        second.spawn()?;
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
    contains(&refused.stderr, "`xebec cluster restore SNAPSHOT --replace`")?;
    ensure!(!refused.success && !server.join("store/store.json").exists());
    on(&master, &["cluster", "restore", "--replace", "replaced/by-hand"])?;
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
    masters.iter_mut().try_for_each(Machine::kill)?;
    let [first, second, _] = &mut masters;
    for master in [&mut *first, &mut *second] {
        on(master, &["cluster", "restore", "--replace", &snapshot])?;
        start(master)?;
        master.host.set_plugged(false)?;
    }
    first.host.set_plugged(true)?;
    second.host.set_plugged(true)?;
    for master in [&*first, &*second] {
        eventually("the other cluster is reported", WAIT_TIMEOUT, || contains(&problems(master)?, "another cluster"))?;
    }
    second.kill()?;
    eventually("the problem ends", WAIT_TIMEOUT, || xebec(&first.kubeconfig(), &["status"]).map(drop))
}
