//! Tests that a master's key files are only a copy: a start repairs them, and a wrong one harms no other master.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use tests::{Network, contains, eventually, run, xebec};

use super::restore::{WAIT_TIMEOUT, master, on, problems, start, three_masters};
use crate::masters::continuous_backup::prepare;

pub(crate) const FILES: [&str; 12] = [
    "tls/ca.crt",
    "tls/ca.key",
    "tls/sa.key",
    "tls/sa.pub",
    "tls/front-proxy-ca.crt",
    "tls/front-proxy-ca.key",
    "tls/etcd/peer-ca.crt",
    "tls/etcd/peer-ca.key",
    "tls/etcd/server-ca.crt",
    "tls/etcd/server-ca.key",
    "encryption.key",
    "token",
];

pub(super) fn key_files(server: &Path) -> Result<Vec<String>> {
    FILES.into_iter().map(|name| Ok(fs::read_to_string(server.join(name))?)).collect()
}

#[test]
fn sole_master_repairs_its_key_files_from_its_saved_keys_or_its_store() -> Result<()> {
    let network = Network::new()?;
    let foreign = master(network.host(12)?, "foreign", &[])?;
    let mut master = master(network.host(11)?, "master-1", &[])?;
    let (server, kubectl) = (master.data_dir().join("server"), master.kubectl()?);
    kubectl.run("create secret generic kept --from-literal=key=value")?;
    let (whole, foreign) = (key_files(&server)?, key_files(&foreign.data_dir().join("server"))?);
    for has_saved_keys in [true, false] {
        for damage in ["lost", "empty", "foreign"] {
            master.kill()?;
            // Without the saved keys, only the token opens the store's.
            for (name, foreign) in FILES.iter().zip(&foreign).filter(|(name, _)| has_saved_keys || **name != "token") {
                match damage {
                    "lost" => fs::remove_file(server.join(name))?,
                    "empty" => fs::write(server.join(name), "")?,
                    _ => fs::write(server.join(name), foreign)?,
                }
            }
            if !has_saved_keys {
                fs::write(server.join("keys.json"), "damaged")?;
            }
            start(&mut master)?;
            ensure!(key_files(&server)? == whole, "{damage} files were not repaired; saved keys: {has_saved_keys}");
            contains(&kubectl.run("get secret kept -o jsonpath={.data.key}")?, "dmFsdWU=")?;
        }
    }
    let mut kept = fs::read_dir(server.join("replaced"))?.flatten();
    ensure!(
        kept.any(|aside| key_files(&aside.path()).is_ok_and(|files| files == foreign)),
        "replaced files were not kept"
    );
    contains(&fs::read_to_string(master.log())?, "the former ones are kept")
}

#[test]
fn master_with_a_wrong_token_leaves_the_clusters_keys_alone_until_the_token_is_corrected_or_rotated() -> Result<()> {
    let network = Network::new()?;
    let [first, _second, mut third] = three_masters(&network, &[])?;
    let server = third.data_dir().join("server");
    let right = fs::read_to_string(server.join("token"))?;
    for is_rotated in [false, true] {
        third.kill()?;
        fs::remove_file(server.join("keys.json"))?;
        fs::write(server.join("token"), tests::token(&first.kubeconfig(), &["create", "--role=server"])?)?;
        start(&mut third)?;
        eventually("the wrong token is reported", WAIT_TIMEOUT, || contains(&problems(&third)?, "does not decrypt"))?;
        let spare = prepare(&network, 20 + u8::from(is_rotated), "spare", &[])?;
        on(
            &spare,
            &["cluster", "restore", "--test-copy", &on(&first, &["snapshot", "save"])?, "--token", right.trim()],
        )?;
        if is_rotated {
            // The third master misses this, and must not undo it.
            on(&first, &["certificate", "rotate-service-account-key"]).ok();
            let new_key = fs::read(first.data_dir().join("server/tls/sa.key"))?;
            ensure!(new_key != fs::read(server.join("tls/sa.key"))?, "the key was not rotated");
            on(&third, &["token", "rotate-server"])?;
            ensure!(new_key == fs::read(server.join("tls/sa.key"))?, "the rotation of the key was undone");
        } else {
            fs::write(server.join("token"), &right)?;
        }
        eventually("the cluster is healthy", WAIT_TIMEOUT, || xebec(&third.kubeconfig(), &["status"]))?;
        ensure!(key_files(&server)? == key_files(&first.data_dir().join("server"))?);
    }
    Ok(())
}

#[test]
fn master_that_has_missed_a_rotation_keeps_the_token_that_is_copied_to_it_before_its_start() -> Result<()> {
    let network = Network::new()?;
    let [first, _second, mut third] = three_masters(&network, &[])?;
    let (server, image) = (third.data_dir().join("server"), third.data_dir().join("image"));
    third.kill()?;
    run(Command::new("cp").arg("-a").arg(&server).arg(&image), "")?.ok()?;
    start(&mut third)?;
    let token = eventually("the token is rotated", WAIT_TIMEOUT, || on(&first, &["token", "rotate-server"]))?;
    third.kill()?;
    fs::remove_dir_all(&server)?;
    fs::rename(&image, &server)?;
    fs::write(server.join("token"), token)?;
    start(&mut third)?;
    ensure!(key_files(&server)? == key_files(&first.data_dir().join("server"))?);
    Ok(())
}
