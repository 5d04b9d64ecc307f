//! Tests `xebec run` without root: how it runs the given command, and its simulated nodes.

use std::process::Command;

use anyhow::{Result, ensure};
use tests::{eventually, run};

use super::{Home, TIMEOUT, listeners, shows};

const WORKLOADS: &str = "---
{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: db}, spec: {replicas: 2, selector: {matchLabels: {app: db}},
 template: {metadata: {labels: {app: db}}, spec: {initContainers: [{name: i, image: none}], containers: [{name: c, image: none}]}},
 volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}]}}
---
{apiVersion: batch/v1, kind: Job, metadata: {name: good}, spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, image: none}]}}}}
---
{apiVersion: batch/v1, kind: Job, metadata: {name: bad}, spec: {backoffLimit: 0, template: {
 metadata: {annotations: {xebec.io/simulated-phase: Failed}}, spec: {restartPolicy: Never, containers: [{name: c, image: none}]}}}}
---
{apiVersion: v1, kind: Pod, metadata: {name: gpu, annotations: {xebec.io/simulated-phase: wrong}},
 spec: {readinessGates: [{conditionType: Gate}], containers: [{name: c, image: none, resources: {limits: {example.com/gpu: 1}}}]}}
---
{apiVersion: v1, kind: Node, metadata: {name: own, labels: {xebec.io/simulated: 'true'}}, status: {capacity: {example.com/gpu: 1}}}
";

#[test]
fn hangup_does_not_stop_xebec_run_under_nohup() -> Result<()> {
    let home = Home::new()?;
    let mut command = home.command("/usr/bin/nohup", "./xebec run -- sh -c");
    run(command.arg("kill -HUP $PPID $$"), "")?.ok()?;
    home.is_clean()
}

#[test]
fn xebec_run_exits_with_the_commands_status_and_leaves_nothing_behind() -> Result<()> {
    let home = Home::new()?;
    for (line, status) in [(&["sh", "-c", "exit ${KUBERNETES_SERVICE_PORT:-7}"][..], 7), (&["no-such-program"], 127)] {
        let mut command = home.command("xebec", "run --save state --");
        assert_eq!(command.args(line).env("KUBERNETES_SERVICE_PORT", "1").status()?.code(), Some(status));
        ensure!(!home.path("state").exists() && !home.path("state.part").exists());
    }
    home.refuses("xebec", "run --node true", "--node needs root")?;
    home.refuses("xebec", "run --save missing/state true", "--save: cannot write")?;
    home.is_clean()?;

    let mut killed = home.start("")?;
    killed.child.kill()?;
    eventually("the command ends with xebec", TIMEOUT, || home.has_no_process())?;
    killed.child.wait()?;
    let mut stopped = home.start("")?;
    ensure!(!killed.kubectl.kubeconfig().exists(), "the next run removes the directory");
    let ports = listeners(stopped.child.id())?;
    ensure!(matches!(&ports[..], [only] if only.starts_with("127.0.0.1:")), "{ports:?}");
    home.start("")?.finish()?;
    stopped.kubectl.run("run pod --image none")?;
    let _input = stopped.child.stdin.take();
    run(Command::new("kill").arg(stopped.child.id().to_string()), "")?.ok()?;
    assert_eq!(stopped.child.wait()?.code(), Some(143));
    home.is_clean()
}

#[test]
fn pods_and_jobs_run_and_finish_on_the_simulated_nodes_of_a_test_cluster() -> Result<()> {
    let home = Home::new()?;
    let cluster = home.start("--simulated-nodes 2")?;
    let kubectl = &cluster.kubectl;
    assert_eq!(kubectl.run("get nodes -o jsonpath={..metadata.name}{..taints}")?, "node-1 node-2");
    kubectl.run("create namespace shop")?;
    shows(kubectl, "-n shop get sa -o name", "serviceaccount/default")?;
    kubectl.run_with("-n shop create -f -", WORKLOADS)?;
    shows(kubectl, "-n shop get jobs -o jsonpath={..conditions[1].type}", "Failed Complete")?;
    shows(kubectl, "-n shop get pod gpu -o jsonpath={.spec.nodeName},{.status.reason}", "own,InvalidSimulatedPhase")?;
    kubectl.run("-n shop annotate pod gpu xebec.io/simulated-phase-")?;
    shows(kubectl, "-n shop get pod gpu -o jsonpath={..reason}", "ReadinessGatesNotReady")?;
    let gate = "status: {conditions: [{type: Gate, status: 'True'}]}";
    kubectl.run_with("-n shop patch pod gpu --subresource status --patch-file /dev/stdin", gate)?;
    kubectl.run("-n shop wait pod gpu --for condition=Ready --timeout 120s")?;
    kubectl.run("-n shop set image statefulset/db c=newer")?;
    shows(kubectl, "-n shop get pods -l app=db -o jsonpath={..containerStatuses[0].image}", "newer newer")?;
    let addresses = kubectl.run("-n shop get pods -o jsonpath={..podIP}")?;
    assert_eq!(std::collections::BTreeSet::from_iter(addresses.split(' ')).len(), 5, "{addresses}");
    shows(kubectl, "-n kube-node-lease get leases -o jsonpath={..holderIdentity}", "node-1 node-2 own")?;
    kubectl.run("delete namespace shop --timeout 120s")?;
    shows(kubectl, "get pv -o name", "")?;
    cluster.finish()
}

#[test]
fn kubernetes_version_flag_sets_the_version_that_a_test_cluster_reports() -> Result<()> {
    let home = Home::new()?;
    let cluster = home.start("--kubernetes-version 1.36 --simulated-nodes 1")?;
    let reported = "get nodes -o jsonpath={..kubeletVersion}";
    let expected = concat!("v1.36.0+xebec.", env!("CARGO_PKG_VERSION"));
    shows(&cluster.kubectl, reported, expected)?;
    tests::contains(&cluster.kubectl.run("version")?, "Server Version: v1.36")?;
    tests::eventually("a test cluster has no problem", super::TIMEOUT, || {
        tests::xebec(cluster.kubectl.kubeconfig(), &["status"])
    })?;
    cluster.finish()?;
    let printed = run(&mut home.command("xebec", "envtest --kubernetes-version 1.36"), "")?.ok()?;
    let api_server = std::path::Path::new(printed.trim()).join("kube-apiserver");
    let version = run(&mut home.command("/usr/bin/env", &format!("{} --version", api_server.display())), "")?.ok()?;
    tests::contains(&version, "Kubernetes v1.36.0")
}
