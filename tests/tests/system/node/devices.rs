//! Tests that pods get devices from the test device plugin and the test DRA driver, also across restarts of the plugin, the driver and the
//! agent. Needs root.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tests::{Cluster, Kubectl, Process, containerd_1_7, contains, eventually};
use xebec_proto::podresources::pod_resources_lister_client::PodResourcesListerClient;
use xebec_proto::podresources::{ContainerResources, GetPodResourcesRequest};

/// The timeout for one step on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const PROGRAM: &str = env!("CARGO_BIN_EXE_device-driver");
const RESOURCE: &str = "example.com/widget";
const DRIVER: &str = "widgets.example.com";
const HEALTH: &str = "{.status.containerStatuses[0].allocatedResourcesStatus[*].resources[*]['health','message']}";

/// A test node with a device driver, and the temporary folder that holds the driver's data.
struct Node {
    driver: Option<Process>,
    cluster: Cluster,
    kubectl: Kubectl,
    data: tempfile::TempDir,
}

impl Node {
    fn new(cluster: Cluster, devices: &str) -> Result<Node> {
        let node = Node { driver: None, kubectl: cluster.kubectl()?, cluster, data: tempfile::tempdir()? };
        node.set_devices(devices)?;
        Ok(node)
    }

    fn set_devices(&self, lines: &str) -> Result<()> {
        let path = self.data.path().join("devices");
        std::fs::write(path.with_extension("part"), lines)?;
        Ok(std::fs::rename(path.with_extension("part"), path)?)
    }

    fn kubelet_dir(&self) -> PathBuf {
        self.cluster.data_dir().join("agent/kubelet")
    }

    fn start_driver(&mut self, role: &str, name: &str) -> Result<()> {
        let mut command = Command::new(PROGRAM);
        command.args([role, name]).arg(self.data.path());
        command.arg(self.kubelet_dir());
        if role == "dra" {
            command.arg("node-1").arg(self.cluster.kubeconfig());
        }
        self.driver = Some(Process::start(&mut command, &self.data.path().join("log"))?);
        Ok(())
    }

    fn kill_driver(&mut self) -> Result<()> {
        self.driver.take().context("a driver")?.kill()
    }

    /// Kills the agent, overwrites its file `checkpoint` with corrupt content, and starts the agent again.
    fn restart_without(&mut self, checkpoint: &str) -> Result<()> {
        self.cluster.kill()?;
        let path = self.cluster.data_dir().join("agent").join(checkpoint);
        ensure!(path.exists(), "no {}", path.display());
        std::fs::write(path, "{\"boot_id\0\0\0")?;
        self.cluster.spawn()?;
        self.cluster.wait_ready()
    }

    fn journal(&self) -> String {
        std::fs::read_to_string(self.data.path().join("journal")).unwrap_or_default()
    }

    fn until<T>(&self, what: &str, condition: impl FnMut() -> Result<T>) -> Result<T> {
        eventually(what, WAIT_TIMEOUT, condition).with_context(|| {
            let events = self.kubectl.run("get events").unwrap_or_default();
            let log = self.driver.as_ref().map(Process::tail).unwrap_or_default();
            format!("{events}\n{}\n{log}", self.journal())
        })
    }

    /// Waits until `kubectl get` of `objects`, with the JSONPath `path` as its output format, prints `expect`.
    fn shows(&self, objects: &str, path: &str, expect: &str) -> Result<()> {
        self.until(&format!("{objects} {path}"), || {
            let mut command = self.kubectl.command(&format!("get {objects}"));
            let found = tests::run(command.arg(format!("-ojsonpath={path}")), "")?.ok()?;
            ensure!(found.trim() == expect, "{found:?}, not {expect:?}");
            Ok(())
        })
    }

    fn has_capacity(&self, expect: &str) -> Result<()> {
        let name = RESOURCE.replace('.', r"\.");
        let path = format!("{{.status.allocatable.{name}}}/{{.status.capacity.{name}}}");
        self.shows("node node-1", &path, expect)
    }

    fn apply(&self, object: &Value) -> Result<()> {
        let apply = || self.kubectl.run_with("apply -f -", &object.to_string());
        self.until("the object is taken", apply).map(drop)
    }

    /// Returns the names of the devices that the pod's container was given, once it runs and can read them.
    fn devices_of(&self, pod: &str) -> Result<String> {
        self.until(&format!("{pod} has its devices"), || {
            let log = self.kubectl.run(&format!("logs {pod} -c app"))?;
            let names = log.lines().find_map(|line| line.strip_prefix("has "));
            Ok(names.with_context(|| log.clone())?.to_owned())
        })
    }

    fn delete(&self, pod: &str) -> Result<()> {
        self.kubectl.run(&format!("delete pod {pod} --wait=false"))?;
        self.is_gone(pod)
    }

    fn is_gone(&self, pod: &str) -> Result<()> {
        let pod = format!("pod {pod} --ignore-not-found");
        self.shows(&pod, "{.metadata.name}", "")
    }

    /// Returns the resources that the pod-resources API reports for the pod's only container.
    fn resources_of(&self, pod: &str) -> Result<ContainerResources> {
        let socket = self.kubelet_dir().join("pod-resources/kubelet.sock");
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().build()?.block_on(async {
            let address = format!("unix:{}", socket.display());
            let mut client = PodResourcesListerClient::connect(address).await?;
            let request = GetPodResourcesRequest { pod_name: pod.into(), pod_namespace: "default".into() };
            let found = client.get(request).await?.into_inner().pod_resources;
            let container = found.and_then(|mut pod| pod.containers.pop());
            container.context("a container")
        })
    }
}

fn container(name: &str, script: &str, resources: Value) -> Value {
    json!({"name": name, "image": "xebec-example:1", "command": ["sh", "-c", script], "resources": resources})
}

fn pod(name: &str, resources: Value) -> Value {
    let script = r#"set -e; IFS=,; for d in ${DEVICES:?}; do head -c 1 /dev/$d >/dev/null; done; echo "has $DEVICES"; exec sleep 4321"#;
    let containers = [container("app", script, resources)];
    let spec = json!({"terminationGracePeriodSeconds": 1, "containers": containers});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec})
}

fn widgets(count: u32) -> Value {
    json!({"limits": {RESOURCE: count.to_string()}})
}

#[test]
fn a_device_plugin_gives_each_device_to_one_pod() -> Result<()> {
    let mut node = Node::new(Cluster::with_node()?, "w0\nw1\nw2")?;
    node.start_driver("plugin", RESOURCE)?;
    node.has_capacity("3/3")?;

    let mut first = pod("first", widgets(2));
    let script = "test -c /dev/$(DEVICES) && test -e /driver/journal";
    first["spec"]["initContainers"] = json!([container("init", script, widgets(1))]);
    node.apply(&first)?;
    ensure!(node.devices_of("first")? == "w1,w2", "{}", node.journal());
    contains(&node.journal(), "Allocate w2\nAllocate w1,w2\n")?;
    contains(&node.journal(), "PreStartContainer w1,w2")?;
    node.apply(&pod("second", widgets(1)))?;
    ensure!(node.devices_of("second")? == "w0");
    node.apply(&pod("third", widgets(1)))?;
    node.shows("pod third", "{.status.conditions[0].reason}", "Unschedulable")?;

    node.set_devices("w0 unhealthy\nw1\nw2")?;
    node.has_capacity("2/3")?;
    node.shows("pod second", HEALTH, "Unhealthy")?;
    node.kill_driver()?;
    node.has_capacity("0/3")?;
    node.set_devices("w0\nw1\nw2")?;
    node.start_driver("plugin", RESOURCE)?;
    node.has_capacity("3/3")?;
    node.shows("pod second", HEALTH, "Healthy")?;

    // An agent that had forgotten the first pod would follow the plugin's preference for w2.
    node.restart_without("device-plugins.json")?;
    node.delete("second")?;
    let third = node.devices_of("third")?;
    ensure!(third == "w0", "{third}: {}", node.journal());
    let devices = node.resources_of("first")?.devices.into_iter();
    let ids: Vec<String> = devices.flat_map(|d| d.device_ids).collect();
    ensure!(ids == ["w1", "w2"], "{ids:?}");
    node.shows("pod first", "{.status.containerStatuses[0].restartCount}", "0")
}

fn pod_with_claim(name: &str, source: &str, object: &str) -> Value {
    let mut pod = pod(name, json!({"claims": [{"name": "widget"}]}));
    pod["spec"]["resourceClaims"] = json!([{"name": "widget", source: object}]);
    pod
}

fn object(kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": "resource.k8s.io/v1", "kind": kind, "metadata": {"name": name}, "spec": spec})
}

#[test]
#[ignore = "slow"]
fn a_dra_driver_prepares_a_claim_for_as_long_as_a_pod_uses_it() -> Result<()> {
    let cluster = Cluster::with_node_and_programs(&[containerd_1_7()?], &[])?;
    let mut node = Node::new(cluster, "w0\nw1")?;
    node.start_driver("dra", DRIVER)?;
    let class = json!({"extendedResourceName": RESOURCE});
    node.apply(&object("DeviceClass", "widget", class))?;
    let spec = json!({"devices": {"requests": [{"name": "one", "exactly": {"deviceClassName": "widget"}}]}});
    node.apply(&object("ResourceClaim", "shared", spec.clone()))?;
    node.apply(&object("ResourceClaimTemplate", "own", json!({"spec": spec})))?;
    node.apply(&pod_with_claim("first", "resourceClaimName", "shared"))?;
    node.apply(&pod_with_claim("second", "resourceClaimName", "shared"))?;
    node.apply(&pod_with_claim("third", "resourceClaimTemplateName", "own"))?;
    let (shared, own) = (node.devices_of("first")?, node.devices_of("third")?);
    ensure!(node.devices_of("second")? == shared && own != shared);
    node.apply(&pod("fourth", widgets(1)))?;
    node.set_devices(&format!("{shared}\n{own} unhealthy"))?;
    node.shows("pod third", HEALTH, "Unhealthy overheated")?;
    let claims = node.resources_of("first")?.dynamic_resources;
    contains(&format!("{claims:?}"), &format!("{DRIVER}/device={shared}"))?;

    node.restart_without("resource-claims.json")?;
    node.delete("first")?;
    ensure!(!node.journal().contains("Unprepare"), "{}", node.journal());

    // Without its driver a pod stays, and the slices go.
    node.kill_driver()?;
    node.kubectl.run("delete pod second --wait=false")?;
    node.shows("resourceslices", "{.items[*].metadata.name}", "")?;
    node.shows("pod second", "{.status.phase}", "Running")?;
    node.until("an Event says why", || {
        let events = node.kubectl.run("get events")?;
        contains(&events, "Failed to unprepare dynamic resources")
    })?;
    node.start_driver("dra", DRIVER)?;
    node.is_gone("second")?;
    contains(&node.journal(), &format!("Unprepare shared {shared}"))?;
    ensure!(node.devices_of("fourth")? == shared);
    ensure!(!node.journal().contains("CONFLICT"), "{}", node.journal());
    Ok(())
}
