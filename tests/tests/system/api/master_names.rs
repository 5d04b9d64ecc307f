//! Tests that masters publish the host names and addresses of their API serving certificates in a ConfigMap. No node may get a certificate
//! for one of these names.

use std::time::Duration;

use anyhow::{Result, ensure};
use tests::{Cluster, contains, eventually};

const MAP: &str = "configmap xebec-master-names -n kube-system";

#[test]
fn master_publishes_its_certificate_names_and_removes_those_of_a_former_master() -> Result<()> {
    let cluster = Cluster::control_plane_and(&["--tls-san=api.example.org"])?;
    let kubectl = cluster.kubectl()?;
    let is_current = || {
        let data = kubectl.run(&format!("get {MAP} -o jsonpath={{.data}}"))?;
        ensure!(!data.contains("former"), "{data}");
        contains(&data, "api.example.org")
    };
    let wait = || eventually("the names are current", Duration::from_secs(20), is_current);
    wait()?;
    let former = r#"{"data":{"former":"192.0.2.9"}}"#;
    kubectl.run(&format!("patch {MAP} --type=merge -p {former}"))?;
    wait()?;
    kubectl.run(&format!("delete {MAP}"))?;
    wait()
}
