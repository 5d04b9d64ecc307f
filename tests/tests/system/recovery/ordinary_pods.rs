//! Tests pods with the kinds of specs that Helm charts typically contain. The node must either start each pod, or reject it with the same
//! message as upstream Kubernetes. All pods run on one node at the same time.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tests::{Kubectl, Machine, Network, Process, binary, contains, eventually, ready_nodes};

/// The timeout for one step on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const IMAGE: &str = "xebec-example:1";
const TITLE: &str = "สวัสดี नमस्ते ❤️";

const OBJECTS: &str = r#"
{apiVersion: v1, kind: ConfigMap, metadata: {name: outer}, data: {a: "1"}}
---
{apiVersion: v1, kind: Secret, metadata: {name: inner}, stringData: {b: "2"}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 32Mi}}}}
"#;

/// Returns a pod whose only container runs `script`. `container` and `spec` add fields to the container and to the pod's spec.
fn pod(name: &str, script: &str, container: Value, spec: Value) -> Value {
    let mut pod = json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": name, "annotations": {"title": TITLE}},
        "spec": spec,
    });
    let mut container = container;
    container["name"] = "c".into();
    container["command"] = json!(["sh", "-c", script]);
    if container["image"].is_null() {
        container["image"] = IMAGE.into();
    }
    pod["spec"]["containers"] = json!([container]);
    pod["spec"]["restartPolicy"] = "Never".into();
    pod["spec"]["terminationGracePeriodSeconds"] = 1.into();
    pod
}

/// Returns the manifests of the test pods that must complete successfully, each with its expected output.
fn finishing(new_directory: &str) -> Vec<(Value, String)> {
    let at = |path: &str| json!({"volumeMounts": [{"name": "v", "mountPath": path}]});
    let nested = pod(
        "nested",
        "cat /etc/app/a /etc/app/keys/b /etc/app/conf.d/b",
        json!({"volumeMounts": [{"name": "outer", "mountPath": "/etc/app"}, {"name": "inner", "mountPath": "/etc/app/keys"},
            {"name": "inner", "mountPath": "/etc/app/conf.d/b", "subPath": "b"}]}),
        json!({"volumes": [{"name": "outer", "configMap": {"name": "outer"}}, {"name": "inner", "secret": {"secretName": "inner"}}]}),
    );
    let propagation = pod(
        "propagation",
        "test -d /host && echo there",
        json!({"volumeMounts": [{"name": "v", "mountPath": "/host", "mountPropagation": "HostToContainer"}]}),
        json!({"volumes": [{"name": "v", "hostPath": {"path": new_directory}}]}),
    );
    let not_root = pod(
        "not-root",
        "mkdir /data/db && stat -c %u /data/db",
        at("/data"),
        json!({"securityContext": {"runAsUser": 1000}, "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]}),
    );
    let memory = pod(
        "memory",
        "stat -c '%a %g' /memory",
        at("/memory"),
        json!({"securityContext": {"fsGroup": 123}, "volumes": [{"name": "v", "emptyDir": {"medium": "Memory"}}]}),
    );
    let letters = pod(
        "letters",
        "grep ^title /info/all",
        at("/info"),
        json!({"volumes": [{"name": "v", "downwardAPI": {"items": [{"path": "all", "fieldRef": {"fieldPath": "metadata.annotations"}}]}}]}),
    );
    let from_file = pod(
        "from-file",
        "echo $COLOUR",
        json!({"env": [{"name": "COLOUR", "valueFrom": {"fileKeyRef": {"volumeName": "v", "path": "env", "key": "COLOUR"}}}]}),
        json!({"volumes": [{"name": "v", "emptyDir": {}}], "initContainers": [{"name": "i", "image": IMAGE,
            "command": ["sh", "-c", "echo \"COLOUR='blue'\" >/v/env"], "volumeMounts": [{"name": "v", "mountPath": "/v"}]}]}),
    );
    vec![
        (nested, "122".into()),
        (propagation, "there\n".into()),
        (not_root, "1000\n".into()),
        (memory, "3777 123\n".into()),
        (letters, format!("title=\"{TITLE}\"\n")),
        (from_file, "blue\n".into()),
    ]
}

/// Returns the test pods that keep running instead of completing.
fn staying() -> [Value; 3] {
    let probe = json!({"exec": {"command": ["sh", "-c", "sleep 3600 | grep ok"]}, "failureThreshold": 1});
    let init =
        json!({"name": "i", "image": IMAGE, "command": ["sleep", "3600"], "resources": {"limits": {"cpu": "100m"}}});
    [
        pod("invalid", "true", json!({"image": "MyTeam/App:1"}), json!({})),
        pod("stuck", "sleep 3600", json!({"livenessProbe": probe}), json!({})),
        pod("resized", "true", json!({}), json!({"initContainers": [init]})),
    ]
}

fn becomes(kubectl: &Kubectl, pod: &str, path: &str, wanted: &str) -> Result<()> {
    eventually(&format!("{path} of {pod} is {wanted}"), WAIT_TIMEOUT, || {
        let seen = kubectl.run(&format!("get pod {pod} -o jsonpath={{{path}}}"))?;
        ensure!(seen == wanted, "{}", kubectl.run(&format!("describe pod {pod}"))?);
        Ok(())
    })
}

/// Starts the machine as root's shell on a hardened host does. Pods that do not run as root must work all the same.
fn spawn_with_strict_umask(machine: &mut Machine) -> Result<()> {
    let mut command = machine.host.command("sh");
    command.args(["-c", r#"umask 077 && exec "$@""#, "sh"]).arg(&machine.program).args(&machine.arguments);
    machine.process = Some(Process::start(&mut command, &machine.log())?);
    Ok(())
}

#[test]
fn typical_helm_chart_pods_start_or_are_rejected_with_the_same_message_as_in_kubernetes() -> Result<()> {
    let network = Network::new()?;
    let host = network.host(11)?;
    let flags = [format!("--advertise-address={}", host.address)];
    let mut master = Machine::prepare(binary()?, host, "server", "node", &flags)?;
    spawn_with_strict_umask(&mut master)?;
    let kubectl = master.kubectl()?;
    ready_nodes(&kubectl, 1)?;
    eventually("pods can be made", WAIT_TIMEOUT, || kubectl.run("get serviceaccount default"))?;
    kubectl.run_with("apply -f -", OBJECTS)?;
    let finishing = finishing(&master.data_dir().join("not/there").display().to_string());
    let all: Vec<Value> = finishing.iter().map(|(pod, _)| pod.clone()).chain(staying()).collect();
    let list = json!({"apiVersion": "v1", "kind": "List", "items": all});
    kubectl.run_with("create -f -", &list.to_string())?;

    for (pod, printed) in &finishing {
        let name = pod["metadata"]["name"].as_str().unwrap_or_default();
        becomes(&kubectl, name, ".status.phase", "Succeeded")?;
        let log = kubectl.run(&format!("logs {name}"))?;
        ensure!(log == *printed, "{name} printed {log:?}");
    }
    becomes(&kubectl, "nested", ".status.conditions[*].observedGeneration", "1 1 1 1 1")?;
    let reason = ".status.containerStatuses[0].state.waiting.reason";
    becomes(&kubectl, "invalid", reason, "InvalidImageName")?;

    let limit = ".status.initContainerStatuses[0].resources.limits.cpu";
    becomes(&kubectl, "resized", ".status.initContainerStatuses[0].started", "true")?;
    let patch = json!({"spec": {"initContainers": [{"name": "i", "resources": {"limits": {"cpu": "200m"}}}]}});
    kubectl.run(&format!("patch pod resized --subresource=resize --patch={patch}"))?;
    becomes(&kubectl, "resized", limit, "200m")?;

    // As the node lifecycle controller or a restore does it: the node says again what is true.
    let patch = json!({"status": {"conditions": [{"type": "PodReadyToStartContainers", "status": "False"}]}});
    kubectl.run(&format!("patch pod resized --subresource=status --patch={patch}"))?;
    let condition = r#".status.conditions[?(@.type=="PodReadyToStartContainers")].status"#;
    becomes(&kubectl, "resized", condition, "True")?;

    becomes(&kubectl, "stuck", ".status.phase", "Failed")?;
    let node = |path: &str| kubectl.run(&format!("get --raw /api/v1/nodes/node/proxy/{path}"));
    contains(&node("runningpods")?, "resized")?;
    contains(
        &node("metrics")?,
        r#"kubelet_terminated_containers_total{container_type="container",exit_code="0",reason="Completed"} 6"#,
    )
}
