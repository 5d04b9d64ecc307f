//! Tests `xebec run` without root: how it runs the given command, and its simulated nodes.

use std::fs;
use std::io::Write;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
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

/// Pods with the annotation of Helm's hooks.
const HOOKS: &str = "---
{apiVersion: v1, kind: Pod, metadata: {name: a, annotations: {helm.sh/hook: test}}, spec: {restartPolicy: Never, containers: [{name: c, image: none}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: b, annotations: {helm.sh/hook: 'pre-install,pre-upgrade'}},
 spec: {restartPolicy: OnFailure, containers: [{name: c, image: none}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: c, annotations: {helm.sh/hook: test, xebec.io/simulated-phase: Failed}},
 spec: {restartPolicy: Never, containers: [{name: c, image: none}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: d, annotations: {helm.sh/hook: test}}, spec: {containers: [{name: c, image: none}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: e}, spec: {restartPolicy: Never, containers: [{name: c, image: none}]}}
";
/// A script that notes its parent's process id, and then each signal that it gets.
const NOTE_SIGNALS: &str = "trap 'echo INT >>got' INT; trap 'echo TERM >>got; exit 7' TERM; echo $PPID >parent
for _ in $(seq 5000); do sleep 0.05 & wait; done";

#[test]
fn command_in_a_terminal_gets_each_signal_once() -> Result<()> {
    // With `setsid`, the command leaves the group to which the terminal sends Ctrl-C.
    for prefix in ["", "setsid"] {
        let home = Home::new()?;
        fs::write(home.path("note"), NOTE_SIGNALS)?;
        let mut command = home.command("/usr/bin/script", "/dev/null -qec");
        command.arg(format!("exec ./xebec run -- {prefix} sh note")).env("SHELL", "/bin/sh");
        let mut terminal = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?;
        let mut keys = terminal.stdin.take().context("piped")?;
        let read = |name: &str| anyhow::Ok(fs::read_to_string(home.path(name))?);
        let pid: u32 = eventually("the command runs", TIMEOUT, || Ok(read("parent")?.trim().parse()?))?;
        let send = |signal: &str| run(Command::new("kill").args([signal, &pid.to_string()]), "")?.ok();
        send("-INT")?;
        eventually("the sent signal arrives", TIMEOUT, || tests::contains(&read("got")?, "INT"))?;
        keys.write_all(b"\x03")?;
        eventually("Ctrl-C arrives", TIMEOUT, || tests::contains(&read("got")?, "INT\nINT"))?;
        send("-TERM")?;
        assert_eq!(terminal.wait()?.code(), Some(7));
        assert_eq!(read("got")?, "INT\nINT\nTERM\n", "{prefix}");
    }
    Ok(())
}

#[test]
fn hooks_of_helm_end_on_simulated_nodes() -> Result<()> {
    let home = Home::new()?;
    let cluster = home.start("--simulated-nodes 1")?;
    cluster.kubectl.run_with("create -f -", HOOKS)?;
    shows(&cluster.kubectl, "get pods -o jsonpath={..phase}", "Succeeded Succeeded Failed Running Running")?;
    cluster.finish()
}

#[test]
fn only_the_lost_node_is_unreachable_after_a_short_grace_period() -> Result<()> {
    let home = Home::new()?;
    home.refuses("xebec", "run --node-monitor-grace-period 900ms true", "must be at least 1s")?;
    let cluster = home.start("--simulated-nodes 3 --node-monitor-grace-period 5s")?;
    let lost = "get events --field-selector reason=NodeNotReady -o jsonpath={..involvedObject.name}";
    for (node, expect) in [("node-1", "node-1"), ("node-2", "node-1 node-2")] {
        cluster.kubectl.run(&format!("label node {node} xebec.io/simulated-"))?;
        shows(&cluster.kubectl, lost, expect)?;
    }
    cluster.finish()
}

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
    home.refuses("xebec", "run ./xebec ctr images list", "this test cluster has no real node")?;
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
