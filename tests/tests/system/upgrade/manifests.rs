//! Tests that a folder of manifests goes through an upgrade from 0.7 and a rollback, on a machine with real systemd. Needs root, and the
//! binary of 0.7.

use std::time::Duration;

use anyhow::{Result, ensure};
use tests::{FreshMachine, Network, binary, contains, eventually, node_programs, released_at};

const TIMEOUT: Duration = Duration::from_secs(120);
const V0_7: &str = "84b4d69f";
const FILE: &str = "/var/lib/xebec/server/manifests/app.yaml";
const MANIFEST: &str = "
{apiVersion: v1, kind: ConfigMap, metadata: {name: edited}, data: {key: file}}
---
{apiVersion: v1, kind: Secret, metadata: {name: untouched}, stringData: {key: file}}
---
{apiVersion: v1, kind: Service, metadata: {name: untouched}, spec: {ports: [{port: 80}]}}
---
{apiVersion: batch/v1, kind: Job, metadata: {name: seed},
 spec: {suspend: true, template: {spec: {restartPolicy: Never, containers: [{name: main, image: none}]}}}}
";

#[test]
#[ignore = "slow"]
fn rollback_stops_at_the_objects_that_0_7_would_restore_until_their_file_is_skipped() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let Some(old) = released_at(V0_7, &directory)? else {
        return Ok(());
    };
    let (network, programs) = (Network::new()?, node_programs(&old)?);
    let machine = FreshMachine::boot_with_runtime(programs.path(), network.host(10)?, "master")?;
    machine.give(&node_programs(&binary()?)?.path().join("local/bin/xebec"))?;
    machine.run("xebec install server")?;
    std::fs::write(machine.path(FILE), MANIFEST)?;
    eventually("the manifest is applied", TIMEOUT, || machine.kubectl("get job seed"))?;

    machine.run("xebec upgrade --settle 0s --no-snapshot ./xebec")?;
    eventually("the Job is left out", TIMEOUT, || {
        contains(&machine.kubectl("get events -n kube-system")?, "JobSkipped")
    })?;
    let rollback = "xebec upgrade --rollback --settle 0s --no-snapshot";
    machine.run(&format!("{rollback} --dry-run"))?;

    machine.kubectl("delete job seed")?;
    machine.kubectl(r#"patch configmap edited -p '{"data":{"key":"hand"}}'"#)?;
    let printed = machine.fail(rollback)?;
    for text in ["app.yaml.skip", "ConfigMap edited would be changed", "Job seed would be created again"] {
        contains(&printed, text)?;
    }
    ensure!(!printed.contains("untouched"), "{printed}");
    machine.run(&format!("touch {FILE}.skip"))?;
    eventually("no obstacle is left", TIMEOUT, || machine.run(&format!("{rollback} --dry-run")))?;
    machine.run(rollback)?;
    contains(&machine.run("xebec --version")?, "0.7.0")?;

    std::fs::write(
        machine.path(FILE).with_file_name("later.yaml"),
        "{apiVersion: v1, kind: ConfigMap, metadata: {name: later}}",
    )?;
    eventually("0.7 applies manifests", TIMEOUT, || machine.kubectl("get configmap later"))?;
    contains(&machine.kubectl("get configmap edited -o yaml")?, "key: hand")?;
    ensure!(machine.kubectl("get job seed").is_err());
    Ok(())
}
