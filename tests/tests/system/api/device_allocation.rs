//! Tests that the scheduler, controllers, quota and RBAC together allocate devices to pods. No agent runs: a Node object stands in for one.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tests::{Cluster, Kubectl, eventually};

const TIMEOUT: Duration = Duration::from_secs(120);
const V1: &str = "resource.k8s.io/v1";

fn create(kubectl: &Kubectl, objects: &[Value]) -> Result<()> {
    let list = json!({"apiVersion": "v1", "kind": "List", "items": objects});
    kubectl.run_with("create -f -", &list.to_string()).map(drop)
}

fn pod(name: &str, resources: Value, claims: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
        "containers": [{"name": "c", "image": "i", "resources": resources}],
        "tolerations": [{"operator": "Exists"}], "resourceClaims": claims}})
}

fn from_template(name: &str) -> Value {
    pod(name, json!({}), json!([{"name": "gpu", "resourceClaimTemplateName": "gpu"}]))
}

fn offer(kubectl: &Kubectl) -> Result<()> {
    let devices = ["d0", "d1", "d2"].map(|name| json!({"name": name, "attributes": {"model": {"string": "x"}}}));
    let pool = json!({"name": "n", "generation": 1, "resourceSliceCount": 1});
    let selector = json!({"cel": {"expression": "device.attributes['example.com'].model == 'x'"}});
    let config = json!({"opaque": {"driver": "example.com", "parameters": {"a": 1}}});
    let request = json!({"name": "r", "exactly": {"deviceClassName": "gpu"}});
    create(
        kubectl,
        &[
            json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n"}, "status": {"allocatable": {"pods": "10"}}}),
            json!({"apiVersion": V1, "kind": "ResourceSlice", "metadata": {"name": "n"},
            "spec": {"driver": "example.com", "nodeName": "n", "pool": pool, "devices": devices}}),
            json!({"apiVersion": V1, "kind": "DeviceClass", "metadata": {"name": "gpu"},
            "spec": {"selectors": [selector], "config": [config], "extendedResourceName": "example.com/gpu"}}),
            json!({"apiVersion": V1, "kind": "ResourceClaimTemplate", "metadata": {"name": "gpu"},
            "spec": {"spec": {"devices": {"requests": [request]}}}}),
            json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "q"},
            "spec": {"hard": {"requests.example.com/gpu": "4"}}}),
        ],
    )
}

fn shows(kubectl: &Kubectl, object: &str, path: &str, expected: &str) -> Result<()> {
    eventually(&format!("{path} of {object}"), TIMEOUT, || {
        let found = kubectl.run(&format!("get {object} -o jsonpath={{{path}}}"))?;
        ensure!(found.contains(expected), "{found}");
        Ok(())
    })
}

#[test]
fn each_dra_device_is_allocated_to_only_one_pod_even_after_a_control_plane_crash() -> Result<()> {
    let mut cluster = Cluster::control_plane()?;
    let kubectl = cluster.kubectl()?;
    offer(&kubectl)?;
    eventually("the service account", TIMEOUT, || kubectl.run("get serviceaccount default"))?;
    let extended = pod("extended", json!({"limits": {"example.com/gpu": "2"}}), json!([]));
    create(&kubectl, &[extended, from_template("first")])?;
    shows(&kubectl, "pods", ".items[*].spec.nodeName", "n n")?;
    let name = ".status.extendedResourceClaimStatus.resourceClaimName";
    shows(&kubectl, "pod extended", name, "extended-extended-resources-")?;

    cluster.kill()?;
    cluster.spawn()?;
    cluster.wait_ready()?;
    create(&kubectl, &[from_template("second")])?;
    let why = ".status.conditions[*].message";
    shows(&kubectl, "pod second", why, "1 cannot allocate all claims")?;
    shows(&kubectl, "quota q", ".status.used", "\"4\"")?;
    let devices = "get resourceclaims -o jsonpath={.items[*].status.allocation.devices.results[*].device}";
    let devices = kubectl.run(devices)?;
    let devices: Vec<_> = devices.split_whitespace().collect();
    assert_eq!((devices.len(), BTreeSet::from_iter(&devices).len()), (3, 3), "{devices:?}");

    kubectl.run("delete pod extended --force")?;
    shows(&kubectl, "pod second", ".spec.nodeName", "n")?;
    shows(&kubectl, "quota q", ".status.used", "\"2\"")
}

#[test]
fn device_taint_rule_only_reports_devices_with_effect_none_and_evicts_pods_with_no_execute() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let kubectl = cluster.kubectl()?;
    offer(&kubectl)?;
    eventually("the service account", TIMEOUT, || kubectl.run("get serviceaccount default"))?;
    create(&kubectl, &[from_template("first")])?;
    shows(&kubectl, "pod first", ".spec.nodeName", "n")?;
    let rule = json!({"apiVersion": V1, "kind": "DeviceTaintRule", "metadata": {"name": "r"},
        "spec": {"deviceSelector": {"driver": "example.com"}, "taint": {"key": "example.com/hot", "effect": "None"}}});
    create(&kubectl, &[rule])?;
    let why = ".status.conditions[*].message";
    shows(&kubectl, "devicetaintrule r", why, "3 published devices selected. 1 allocated device selected.")?;

    kubectl.run(r#"patch devicetaintrule r --type=merge -p {"spec":{"taint":{"effect":"NoExecute"}}}"#)?;
    shows(&kubectl, "pod first", why, "deleting due to NoExecute taint")?;
    shows(&kubectl, "devicetaintrule r", why, "1 pod evicted since starting the controller")?;
    create(&kubectl, &[from_template("second")])?;
    shows(&kubectl, "pod second", why, "1 cannot allocate all claims")?;
    kubectl.run("delete devicetaintrule r")?;
    shows(&kubectl, "pod second", ".spec.nodeName", "n")
}
