//! Tests of `xebec run --node`, which starts a test cluster with a real node.

use std::net::TcpListener;
use std::process::Command;

use anyhow::{Result, ensure};
use tests::{contains, eventually, example_images, run};

use super::states::HOST;
use super::{Home, Run, TIMEOUT};

const WEB: &str = "---
{apiVersion: v1, kind: Pod, metadata: {name: web, labels: {app: web}}, spec: {
 containers: [{name: c, image: 'xebec-example:1', command: [sh, -c, 'echo hello | tee /data/index.html; exec httpd -f -p 8080 -h /data'],
   volumeMounts: [{name: data, mountPath: /data}]}],
 volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 8080}]}}
";
/// A script that prints the machine's state that must not change while a test node runs.
const UNTOUCHED: &str =
    "ls /sys/class/net /var/lib /var/log; ip route; nft list ruleset; cat /proc/mounts /proc/sys/net/ipv4/ip_forward";
/// A script that lists the machine's cgroups and the test's loop devices. Once the test node has stopped, it must print the same as before
/// the node started.
const RESTORED: &str = "find /sys/fs/cgroup -type d | sort; losetup --list | grep $TMPDIR/; true";

fn sh(script: &str) -> Result<String> {
    run(Command::new("sh").args(["-c", script]), "")?.ok()
}

fn serves(cluster: &Run) -> Result<()> {
    cluster.kubectl.run("wait pod web --for condition=Ready --timeout 180s")?;
    eventually("the Service responds", TIMEOUT, || {
        contains(&cluster.kubectl.run("exec web -- timeout 10 wget -qO- http://web:8080")?, "hello")
    })?;
    contains(&cluster.kubectl.run("logs web")?, "hello")?;
    contains(&cluster.kubectl.run("get --raw /api/v1/namespaces/default/services/web:8080/proxy/")?, "hello")
}

#[test]
fn a_real_node_runs_pods_and_leaves_the_machine_as_it_was() -> Result<()> {
    let (home, images) = (Home::new()?, example_images()?);
    let start = |flags: &str| {
        Run::start(home.privileged("xebec", &format!("run --node --image-archive {} {flags}", images.display())))
    };
    let (untouched, restored) = (sh(UNTOUCHED)?, sh(RESTORED)?);
    let outside = TcpListener::bind((HOST, 0))?;
    outside.set_nonblocking(true)?;
    let call = format!("exec web -- timeout 2 wget -qO- http://{}", outside.local_addr()?);

    let offline = start("--offline --save state")?;
    offline.kubectl.run_with("create -f -", WEB)?;
    serves(&offline)?;
    offline.kubectl.fail(&call, "")?;
    ensure!(outside.accept().is_err(), "an offline pod has reached the machine");
    offline.finish()?;
    assert_eq!(sh(RESTORED)?, restored);
    home.is_clean()?;

    let mut connected = start("--from state")?;
    serves(&connected)?;
    eventually("a pod reaches the machine", TIMEOUT, || {
        connected.kubectl.try_run(&call, "")?;
        Ok(outside.accept()?)
    })?;
    assert_eq!(sh(UNTOUCHED)?, untouched);
    connected.child.kill()?;
    connected.child.wait()?;
    eventually("the node ends with xebec", TIMEOUT, || home.has_no_process())?;
    assert_eq!(sh(RESTORED)?, restored);
    Ok(())
}

#[test]
fn a_real_node_takes_an_image_while_it_runs_and_attaches_to_its_pod() -> Result<()> {
    let home = Home::new()?;
    let script = r#"./xebec ctr images import "$0" >&2 &&
        echo piped | kubectl run p --image xebec-example:1 --restart Never --pod-running-timeout 3m -q --rm -i -- cat"#;
    let mut command = home.privileged("xebec", "run --node --offline --start-timeout 4m -- sh -c");
    contains(&run(command.arg(script).arg(example_images()?), "")?.ok()?, "piped")?;
    home.is_clean()
}

#[test]
fn damaged_image_archive_fails_the_start_of_a_test_cluster_with_a_node() -> Result<()> {
    let home = Home::new()?;
    std::fs::write(home.path("image.tar"), "damaged")?;
    let output = run(
        &mut home.privileged("xebec", "run --node --offline --start-timeout 4m --image-archive image.tar true"),
        "",
    )?;
    ensure!(!output.success, "the command has run");
    contains(&output.stderr, "cannot import 0-image.tar")?;
    home.is_clean()
}
