//! Tests that a restore on a damaged master brings back no credential that was revoked after the snapshot.

use std::fs;

use anyhow::{Result, ensure};
use tests::{Machine, Network, binary, contains, eventually, run, token, xebec};

use super::restore::{WAIT_TIMEOUT, master, on, start};

const OLD_TOKEN: &str = "the pre-shared token that has leaked";
const NEW_FRONT_PROXY_CA: &str = "a new CA of the front proxy";
const NEW_TOKEN: &str = "the pre-shared token that replaces it";

/// Returns the master's CA, the CA's key, the service-account key and the key of the front proxy's CA.
fn keys(master: &Machine) -> Result<Vec<String>> {
    let read = |name| Ok(fs::read_to_string(master.data_dir().join("server/tls").join(name))?);
    ["ca.crt", "ca.key", "sa.key", "front-proxy-ca.key"].into_iter().map(read).collect()
}

/// Returns what `xebec check` says about an agent that would join `master` with the pre-shared token `secret`.
fn check_join(master: &Machine, secret: &str) -> Result<String> {
    let mut command = master.host.command(binary()?);
    command.args(["check", "agent", "--data-dir=absent", "--node-name=new", "--token", secret]);
    Ok(run(command.arg(format!("--server=https://{}:6443", master.host.address)), "")?.stdout)
}

fn replace_front_proxy_ca(master: &mut Machine) -> Result<()> {
    master.kill()?;
    for file in ["front-proxy-ca.crt", "front-proxy-ca.key"] {
        fs::remove_file(master.data_dir().join("server/tls").join(file))?;
    }
    start(master)
}

#[test]
fn restore_on_a_damaged_master_keeps_its_rotated_keys_and_tokens() -> Result<()> {
    let network = Network::new()?;
    let mut master = master(network.host(11)?, "master-1", &[format!("--token={OLD_TOKEN}")])?;
    let server = master.data_dir().join("server");
    let kubectl = master.kubectl()?;
    kubectl.run("create secret generic kept --from-literal=key=value")?;
    let leaked = token(&master.kubeconfig(), &["create", "--description=leaked"])?;
    token(&master.kubeconfig(), &["create", "--description=wanted"])?;
    let snapshot = on(&master, &["snapshot", "save"])?;
    token(&master.kubeconfig(), &["delete", leaked.trim()])?;
    token(&master.kubeconfig(), &["rotate", "--new-token", NEW_TOKEN])?;
    replace_front_proxy_ca(&mut master)?;
    for (rotation, lost_files) in [
        ("rotate-service-account-key", &["store/store.json"][..]),
        ("rotate-service-account-key", &["tls/sa.key"]),
        ("rotate-service-account-key", &["store/store.json", "tls/ca.crt"]),
        ("rotate-ca", &["token", "tls/ca.crt", "tls/ca.key", "tls/sa.key", "tls/known.json", "keys.json"]),
        ("rotate-ca", &["store/store.json", "token", "tls/ca.crt", "tls/ca.key"]),
        ("rotate-ca", &["store/store.json", "token"]),
    ] {
        xebec(&master.kubeconfig(), &["certificate", rotation])?;
        xebec(&master.kubeconfig(), &["certificate", rotation, "--finish"])?;
        let rotated = keys(&master)?;
        let server_token = fs::read_to_string(server.join("token"))?;

        master.kill()?;
        lost_files.iter().try_for_each(|file| fs::remove_file(server.join(file)))?;
        on(&master, &["cluster", "restore", "--replace", &snapshot, "--token", server_token.trim()])?;
        start(&mut master)?;

        ensure!(keys(&master)? == rotated, "the restore has undone {rotation}");
        contains(&kubectl.run("get secret kept -o jsonpath={.data.key}")?, "dmFsdWU=")?;
        eventually("the new token is accepted", WAIT_TIMEOUT, || {
            contains(&check_join(&master, NEW_TOKEN)?, "ok       token")
        })?;
        contains(&check_join(&master, OLD_TOKEN)?, "ERROR    token")?;
        let listed = token(&master.kubeconfig(), &["list"])?;
        ensure!(listed.contains("wanted") && !listed.contains("leaked"), "{listed}");
    }

    Ok(())
}

#[test]
fn restore_on_a_master_without_a_record_of_its_keys_continues_the_rotation_in_the_snapshot() -> Result<()> {
    let network = Network::new()?;
    let mut master = master(network.host(11)?, "master-1", &[])?;
    let server = master.data_dir().join("server");
    let old_key = fs::read(server.join("tls/sa.key"))?;
    xebec(&master.kubeconfig(), &["certificate", "rotate-service-account-key"])?;
    let rotated = keys(&master)?;
    let snapshot = on(&master, &["snapshot", "save"])?;

    // These are the files of a master that last ran 0.5, before the rotation, and whose store does not open.
    master.kill()?;
    fs::write(server.join("tls/sa.key"), old_key)?;
    let lost_files = ["tls/sa-former.key", "tls/known.json", "keys.json", "store/store.json"];
    lost_files.iter().try_for_each(|file| fs::remove_file(server.join(file)))?;
    contains(&on(&master, &["cluster", "restore", "--replace", &snapshot])?, "revoke it again")?;
    start(&mut master)?;

    ensure!(keys(&master)? == rotated, "the master's older key has replaced that of the snapshot");
    Ok(())
}

#[test]
fn second_restore_on_a_new_machine_takes_the_keys_and_tokens_of_a_later_snapshot() -> Result<()> {
    let network = Network::new()?;
    let mut master = master(network.host(11)?, "master-1", &[format!("--token={OLD_TOKEN}")])?;
    let server = master.data_dir().join("server");
    let [earlier, later] = ["earlier", "later"].map(|name| master.data_dir().join(name).display().to_string());
    on(&master, &["snapshot", "save", &earlier])?;
    token(&master.kubeconfig(), &["rotate", "--new-token", NEW_TOKEN])?;
    for rotation in ["rotate-service-account-key", "rotate-ca"] {
        xebec(&master.kubeconfig(), &["certificate", rotation])?;
        xebec(&master.kubeconfig(), &["certificate", rotation, "--finish"])?;
    }
    let rotated = keys(&master)?;
    on(&master, &["snapshot", "save", &later])?;

    master.kill()?;
    fs::remove_dir_all(server)?;
    on(&master, &["cluster", "restore", "--replace", &earlier, "--token", OLD_TOKEN])?;
    start(&mut master)?;
    master.kill()?;
    on(&master, &["cluster", "restore", "--replace", &later])?;
    start(&mut master)?;

    ensure!(keys(&master)? == rotated, "the master has kept the keys of the earlier snapshot");
    eventually("the new token is accepted", WAIT_TIMEOUT, || {
        contains(&check_join(&master, NEW_TOKEN)?, "ok       token")
    })?;
    contains(&check_join(&master, OLD_TOKEN)?, "ERROR    token")
}

#[test]
fn second_restore_takes_the_snapshots_newer_ca_and_keeps_the_masters_newer_service_account_key() -> Result<()> {
    let [of_snapshot, of_master, restored] = restore_twice("rotate-ca", "rotate-service-account-key")?;
    ensure!(restored[..2] == of_snapshot[..2], "the revoked CA has stayed");
    ensure!(restored[2] == of_master[2], "the revoked service-account key is back");
    Ok(())
}

#[test]
fn second_restore_takes_the_snapshots_newer_service_account_key_and_keeps_the_masters_newer_ca() -> Result<()> {
    let [of_snapshot, of_master, restored] = restore_twice("rotate-service-account-key", "rotate-ca")?;
    ensure!(restored[2] == of_snapshot[2], "the revoked service-account key has stayed");
    ensure!(restored[..2] == of_master[..2], "the revoked CA is back");
    Ok(())
}

#[test]
fn second_restore_takes_the_snapshots_newer_internal_ca() -> Result<()> {
    let [of_snapshot, of_master, restored] = restore_twice(NEW_FRONT_PROXY_CA, "rotate-service-account-key")?;
    ensure!(restored[3] == of_snapshot[3], "the replaced CA has stayed");
    ensure!(restored[2] == of_master[2], "the revoked service-account key is back");
    Ok(())
}

#[test]
fn second_restore_is_refused_if_both_sides_have_rotated_one_key_and_its_advice_works() -> Result<()> {
    let network = Network::new()?;
    let (mut master, later, [of_snapshot, _]) = rotate_on_both_sides(&network, "rotate-ca", "rotate-ca")?;
    let rejection =
        on(&master, &["cluster", "restore", "--replace", &later]).unwrap_or_else(|error| format!("{error:#}"));
    contains(&rejection, "nothing was restored: this master and the snapshot disagree about the cluster's CA")?;

    let [server, aside] = ["server", "aside"].map(|name| master.data_dir().join(name));
    fs::rename(server, &aside)?;
    on(
        &master,
        &["cluster", "restore", "--replace", &later, "--token", fs::read_to_string(aside.join("token"))?.trim()],
    )?;
    start(&mut master)?;
    ensure!(keys(&master)? == of_snapshot, "the master's CA has stayed");
    Ok(())
}

/// Restores an earlier and then a later snapshot on a new machine. Returns the keys after each of the two rotations, and at the end.
fn restore_twice(between_snapshots: &str, between_restores: &str) -> Result<[Vec<String>; 3]> {
    let network = Network::new()?;
    let (mut master, later, [of_snapshot, of_master]) =
        rotate_on_both_sides(&network, between_snapshots, between_restores)?;
    on(&master, &["cluster", "restore", "--replace", &later])?;
    start(&mut master)?;
    Ok([of_snapshot, of_master, keys(&master)?])
}

/// Rotates between two snapshots, and again after a restore of the earlier one on a new machine. Returns that machine stopped, the later
/// snapshot, and the keys after each rotation.
fn rotate_on_both_sides(
    network: &Network,
    between_snapshots: &str,
    between_restores: &str,
) -> Result<(Machine, String, [Vec<String>; 2])> {
    let mut master = master(network.host(11)?, "master-1", &[format!("--token={OLD_TOKEN}")])?;
    let [earlier, later] = ["earlier", "later"].map(|name| master.data_dir().join(name).display().to_string());
    let rotate = |master: &mut Machine, rotation: &str| {
        if rotation == NEW_FRONT_PROXY_CA {
            return replace_front_proxy_ca(master).and_then(|()| keys(master));
        }
        xebec(&master.kubeconfig(), &["certificate", rotation])?;
        xebec(&master.kubeconfig(), &["certificate", rotation, "--finish"])?;
        keys(master)
    };
    on(&master, &["snapshot", "save", &earlier])?;
    let of_snapshot = rotate(&mut master, between_snapshots)?;
    on(&master, &["snapshot", "save", &later])?;

    master.kill()?;
    fs::remove_dir_all(master.data_dir().join("server"))?;
    on(&master, &["cluster", "restore", "--replace", &earlier, "--token", OLD_TOKEN])?;
    start(&mut master)?;
    let of_master = rotate(&mut master, between_restores)?;
    master.kill()?;
    Ok((master, later, [of_snapshot, of_master]))
}
