//! Tests the rotations of the root key and of the server token, also between an upgrade and a rollback.

mod former_holder;

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, ensure};
use tests::{Kubectl, Machine, Network, binary, contains, eventually, released, token, xebec};

use super::key_files::key_files;
use super::restore::{WAIT_TIMEOUT, master, on, problems, serves, start, three_masters, three_masters_of};
use crate::masters::continuous_backup::prepare;
use former_holder::{Knowledge, secret_of};

const PRE_SHARED: &str = "the pre-shared token that has leaked";
const ROTATE_ROOT_KEY: [&str; 2] = ["secrets-encrypt", "rotate-root-key"];
const ROTATE_TOKEN: [&str; 2] = ["token", "rotate-server"];

fn file(master: &Machine, name: &str) -> Result<String> {
    Ok(fs::read_to_string(master.data_dir().join("server").join(name))?.trim().to_owned())
}

fn fails(master: &Machine, command: &[&str], why: &str) -> Result<()> {
    contains(&format!("{:#}", on(master, command).err().context("it has succeeded")?), why)
}

/// Checks that all masters have the same keys with one root key, have no rotation left, and read the Secret `before`.
fn all_agree(masters: &mut [Machine]) -> Result<()> {
    let expected = key_files(&masters[0].data_dir().join("server"))?;
    for master in masters {
        let server = master.data_dir().join("server");
        ensure!(key_files(&server)? == expected && file(master, "encryption.key")?.lines().count() == 1);
        ensure!(!server.join("key-rotation").exists());
        contains(&master.kubectl()?.run("get secret before -o jsonpath={.data.key}")?, "dmFsdWU=")?;
    }
    Ok(())
}

#[test]
fn former_server_token_opens_nothing_that_was_made_after_its_rotation() -> Result<()> {
    let network = Network::new()?;
    let mut masters = three_masters(
        &network,
        &[format!("--token={PRE_SHARED}"), "--agent-token=an agent token that has leaked".into()],
    )?;
    let kubectl = masters[0].kubectl()?;
    kubectl.run("create secret generic before --from-literal=key=value")?;
    let (former, snapshot) = (file(&masters[0], "token")?, on(&masters[0], &["snapshot", "save"])?);
    let before = Knowledge::from_token(&masters[0], &former)?;
    ensure!(
        before.tokens.contains(PRE_SHARED) && before.read(&masters[0], "/registry/secrets/default/before")?.len() == 1
    );

    let new = on(&masters[1], &ROTATE_TOKEN)?;
    ensure!(new != former && file(&masters[2], "token")? == new);
    all_agree(&mut masters)?;
    kubectl.run("create secret generic after --from-literal=key=value")?;
    ensure!(Knowledge::from_token(&masters[1], &former)?.keys.is_empty(), "the former token opens later snapshots");
    let after = before.with_store_of(&masters[0])?;
    ensure!((&after.tokens, &after.keys) == (&before.tokens, &before.keys), "the former token opens a new key");
    ensure!(after.read(&masters[0], "/registry/secrets/default/after")?.is_empty());
    let current = Knowledge::from_token(&masters[0], &new)?;
    ensure!(current.read(&masters[0], "/registry/secrets/default/after")?.len() == 1);
    ensure!(current.tokens.len() == 3 && !current.tokens.contains(&secret_of(&former)));
    fails(&masters[0], &["token", "rotate", "--new-token", PRE_SHARED], "has retired this pre-shared token")?;

    // The rotation has ended with a snapshot, which only the new tokens open.
    let newest =
        fs::read_dir(masters[1].data_dir().join("server/snapshots"))?.flatten().next().context("no snapshot")?;
    let (newest, spare) = (newest.path().display().to_string(), prepare(&network, 31, "spare", &[])?);
    for old in [former.as_str(), PRE_SHARED] {
        fails(&spare, &["cluster", "restore", "--test-copy", &newest, "--token", old], "cannot decrypt")?;
    }
    on(&spare, &["cluster", "restore", "--test-copy", &newest, "--token", &new])?;

    // A restore of the older snapshot keeps the new token, and reports the root key that its Secrets need.
    masters.iter_mut().try_for_each(Machine::kill)?;
    let [first, ..] = &mut masters;
    fails(first, &["cluster", "restore", "--replace", &snapshot], "give it with --token")?;
    on(first, &["cluster", "restore", "--replace", &snapshot, "--token", &former])?;
    start(first)?;
    ensure!(file(first, "token")? == new);
    eventually("the retired key is reported", WAIT_TIMEOUT, || contains(&problems(first)?, "rotate-root-key"))?;
    eventually("the root key is rotated", WAIT_TIMEOUT, || on(first, &ROTATE_ROOT_KEY))?;
    all_agree(&mut masters[..1])?;
    xebec(&masters[0].kubeconfig(), &["status"]).map(drop)
}

#[test]
fn root_key_changes_only_while_every_master_responds() -> Result<()> {
    let network = Network::new()?;
    let mut masters = three_masters(&network, &[])?;
    masters[0].kubectl()?.run("create secret generic before --from-literal=key=value")?;
    let former = file(&masters[0], "encryption.key")?;
    masters[2].kill()?;
    eventually("the data key is rotated", WAIT_TIMEOUT, || on(&masters[0], &["secrets-encrypt", "rotate-keys"]))?;
    for command in [ROTATE_ROOT_KEY, ROTATE_TOKEN] {
        fails(&masters[0], &command, "nothing was changed: master-3 does not respond")?;
    }
    start(&mut masters[2])?;
    all_agree(&mut masters)?;
    ensure!(file(&masters[0], "encryption.key")? == former);

    // Each master has another key of the operator's own. That of the master which rotates counts.
    for (master, letter) in masters.iter().zip(["A", "B", "C"]) {
        fs::write(master.data_dir().join("server/encryption.key"), format!("own:{}A=\n{former}\n", letter.repeat(42)))?;
    }
    eventually("the root key is rotated", WAIT_TIMEOUT, || on(&masters[1], &["secrets-encrypt", "rotate-keys"]))?;
    contains(&file(&masters[2], "encryption.key")?, "own:BBB")?;
    all_agree(&mut masters)
}

#[test]
fn master_that_is_killed_in_a_rotation_of_the_server_token_gets_it_when_it_starts() -> Result<()> {
    let network = Network::new()?;
    let mut masters = three_masters(&network, &[])?;
    let kubectls = masters.iter_mut().map(Machine::kubectl).collect::<Result<Vec<_>>>()?;
    kubectls[0].run("create secret generic before --from-literal=key=value")?;
    let former = file(&masters[0], "token")?;
    let new = format!("{}::abcdef.0123456789abcdef", former.split_once("::").context("no hash")?.0);
    let (mut ids, mut revision) = (Vec::new(), serde_json::Value::Null);
    for kubectl in &kubectls {
        let readiness: serde_json::Value = serde_json::from_str(&kubectl.run("get --raw /xebec/keys")?)?;
        kubectl.run_with("replace --validate=false --raw /xebec/keys/interrupted -f -", &new)?;
        ids.push(readiness["member"].clone());
        revision = readiness["revision"].clone();
    }
    masters[2].kill()?;
    let begin = serde_json::json!({"masters": ids, "revision": revision}).to_string();
    eventually("two masters write", WAIT_TIMEOUT, || kubectls[0].run("create configmap written"))?;
    kubectls[0].run_with("create --raw /xebec/keys/interrupted/begin -f -", &begin)?;
    on(&masters[0], &["secrets-encrypt", "rotate-keys"])?;
    start(&mut masters[2])?;
    ensure!(file(&masters[2], "token")? == new && masters[2].data_dir().join("server/key-rotation").exists());
    kubectls[2].run("get secret before")?;
    eventually("the rotation is reported", WAIT_TIMEOUT, || contains(&problems(&masters[2])?, "is unfinished"))?;
    // Either command completes it.
    eventually("the rotation is run again", WAIT_TIMEOUT, || on(&masters[2], &ROTATE_ROOT_KEY))?;
    ensure!(Knowledge::from_token(&masters[2], &former)?.keys.is_empty(), "the former token opens later snapshots");
    eventually("the cluster is healthy", WAIT_TIMEOUT, || xebec(&masters[0].kubeconfig(), &["status"]))?;
    all_agree(&mut masters)
}

#[test]
fn master_joins_after_a_rotation_of_the_server_token() -> Result<()> {
    let network = Network::new()?;
    let mut first = master(network.host(11)?, "master-1", &[])?;
    first.kubectl()?.run("create secret generic before --from-literal=key=value")?;
    eventually("the token is rotated", WAIT_TIMEOUT, || on(&first, &ROTATE_TOKEN))?;
    let secret = token(&first.kubeconfig(), &["create", "--role=server"])?;
    let join = [format!("--join=https://{}:6443", first.host.address), format!("--token={}", secret.trim())];
    all_agree(&mut [first, master(network.host(12)?, "master-2", &join)?])
}

/// Creates Secrets through each master in turn until `stop` is set, and returns the names of those that were acknowledged.
fn keep_writing(kubectls: &[Kubectl], stop: &AtomicBool) -> Vec<String> {
    let names = (0..).map(|number| format!("written-{number}")).zip(kubectls.iter().cycle());
    let write = |(name, kubectl): (String, &Kubectl)| {
        kubectl
            .run(&format!("create secret generic {name} --request-timeout=5s --from-literal=name={name}"))
            .ok()
            .map(|_| name)
    };
    names.take_while(|_| !stop.load(Ordering::Relaxed)).filter_map(write).collect()
}

fn upgrade_rotate_and_roll_back(masters: &mut [Machine; 3], old: &std::path::Path) -> Result<()> {
    for at in 0..3 {
        masters[at].upgrade(binary()?)?;
        serves(&masters[at])?;
        if at == 0 {
            on(&masters[0], &["secrets-encrypt", "rotate-keys"])?;
            on(&masters[0], &["certificate", "rotate-service-account-key"])?;
        }
    }
    let last = &masters[2];
    for command in [
        &["certificate", "rotate-service-account-key", "--finish"][..],
        &["certificate", "rotate-ca"],
        &["certificate", "rotate-ca", "--finish"],
        &ROTATE_ROOT_KEY,
        &ROTATE_TOKEN,
    ] {
        eventually("the rotation is done", WAIT_TIMEOUT, || on(last, command))?;
    }
    let rotated = key_files(&last.data_dir().join("server"))?;
    for program in [old.to_owned(), binary()?] {
        for master in masters.iter_mut() {
            master.upgrade(program.clone())?;
            serves(master)?;
        }
        all_agree(masters)?;
        ensure!(key_files(&masters[0].data_dir().join("server"))? == rotated, "{} has other keys", program.display());
        eventually("the cluster is healthy", WAIT_TIMEOUT, || xebec(&masters[0].kubeconfig(), &["status"]))?;
    }
    Ok(())
}

#[test]
fn every_rotation_between_an_upgrade_and_a_rollback_loses_no_write() -> Result<()> {
    let (network, directory) = (Network::new()?, tempfile::tempdir()?);
    let Some(old) = released(&directory)? else {
        return Ok(());
    };
    let mut masters = three_masters_of(&old, &network, &[])?;
    let kubectls = masters.iter_mut().map(Machine::kubectl).collect::<Result<Vec<_>>>()?;
    kubectls[0].run("create secret generic before --from-literal=key=value")?;
    let stop = AtomicBool::new(false);
    let written = std::thread::scope(|scope| {
        let writer = scope.spawn(|| keep_writing(&kubectls, &stop));
        let outcome = upgrade_rotate_and_roll_back(&mut masters, &old);
        stop.store(true, Ordering::Relaxed);
        outcome.map(|()| writer.join().expect("the writer does not panic"))
    })?;
    ensure!(written.len() >= 10, "only {} writes were acknowledged", written.len());
    for kubectl in &kubectls {
        let values = kubectl.run(
            r#"get secrets -o 'go-template={{range .items}}{{with .data.name}}{{base64decode .}} {{end}}{{end}}'"#,
        )?;
        let lost = Vec::from_iter(written.iter().filter(|name| !values.split(' ').any(|value| value == *name)));
        ensure!(lost.is_empty(), "{lost:?} are lost");
    }
    println!("{} acknowledged writes", written.len());
    Ok(())
}
