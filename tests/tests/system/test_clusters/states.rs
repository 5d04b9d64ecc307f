//! Tests `xebec run --from`, which starts a test cluster from a saved state or from a snapshot of a real cluster.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;

use anyhow::{Result, ensure};
use tests::{Cluster, contains, run};

use super::{Home, shows};

/// A saved test cluster, as `xebec run --save` of version 0.4 writes it. Every later version must be able to open it.
const FORMAT_1: &str = r#"{"xebecState":1,"keys":1,"cluster":{"revision":9,"settings":{"cluster-cidr":"10.42.0.0/16","cluster-dns":"10.43.0.10","cluster-domain":"cluster.local","service-cidr":"10.43.0.0/16"},"isFromSnapshot":false}}
{"key":"/registry/configmaps/default/old","revision":7,"value":"{\"kind\":\"ConfigMap\",\"apiVersion\":\"v1\",\"metadata\":{\"name\":\"old\",\"namespace\":\"default\",\"uid\":\"1\"},\"data\":{\"a\":\"b\"}}"}
"#;

/// A manifest with one object for each way in which an API server can be configured to call out to an address. The address is the
/// placeholder `HOST:PORT`.
const OF_THE_ORIGINAL: &str = "---
{apiVersion: v1, kind: Secret, metadata: {name: password}, data: {a: Yg==}}
---
{apiVersion: v1, kind: Node, metadata: {name: worker},
 status: {addresses: [{type: InternalIP, address: HOST}], daemonEndpoints: {kubeletEndpoint: {Port: PORT}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: outside}, spec: {ports: [{port: 443}]}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: outside, labels: {kubernetes.io/service-name: outside}},
 addressType: IPv4, ports: [{port: PORT}], endpoints: [{addresses: [HOST]}]}
---
{apiVersion: apiregistration.k8s.io/v1, kind: APIService, metadata: {name: v1.outside.example}, spec: {group: outside.example, version: v1,
 groupPriorityMinimum: 1, versionPriority: 1, insecureSkipTLSVerify: true, service: {namespace: default, name: outside}}}
";
const WEBHOOK: &str = "---
{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, metadata: {name: policy}, webhooks: [{
 name: policy.example.com, sideEffects: None, admissionReviewVersions: [v1], clientConfig: {url: 'https://HOST:PORT'},
 rules: [{apiGroups: [''], apiVersions: [v1], operations: ['*'], resources: [configmaps]}]}]}
";
/// An address, other than loopback, of the sandbox in which the tests run. The tests listen on it and put it into their manifests.
pub(super) const HOST: &str = "198.19.255.2";

#[test]
fn test_cluster_starts_again_from_its_saved_state_file_and_a_damaged_file_is_rejected() -> Result<()> {
    let home = Home::new()?;
    fs::write(home.path("state"), FORMAT_1)?;
    let first = home.start("--from state --save state --simulated-nodes 1")?;
    first.kubectl.run("create deployment web --image none")?;
    first.kubectl.run("expose deployment web --port 80 --type NodePort")?;
    let (ready, list) = ("get deployment web -o jsonpath={..readyReplicas}", "get cm/old svc/web deploy/web -o yaml");
    shows(&first.kubectl, ready, "1")?;
    let before = first.kubectl.run(list)?;
    contains(&before, "a: b")?;
    first.finish()?;
    let saved = fs::read_to_string(home.path("state"))?;
    ensure!(!saved.contains("PRIVATE KEY"));

    let second = home.start("--from state")?;
    assert_eq!(second.kubectl.run(list)?, before);
    second.kubectl.run("scale deployment web --replicas 2")?;
    shows(&second.kubectl, ready, "2")?;
    second.finish()?;
    ensure!(fs::read_to_string(home.path("state"))? == saved);

    for (text, message) in [
        (&FORMAT_1[..FORMAT_1.len() - 9], "line 2 is damaged"),
        (FORMAT_1.lines().next().unwrap_or_default(), "0 keys instead of 1"),
        (FORMAT_1.replace("State\":1", "State\":2").as_str(), "needs a newer version"),
        ("kind: Pod", "cannot be read as a snapshot"),
    ] {
        fs::write(home.path("damaged"), text)?;
        home.refuses("xebec", "run --from damaged true", message)?;
    }
    home.is_clean()
}

#[test]
fn test_cluster_from_a_snapshot_contacts_no_address_of_the_original_cluster() -> Result<()> {
    let (home, port) = (Home::new()?, tests::free_port()?);
    let filled = |text: &str| text.replace("HOST", HOST).replace("PORT", &port.to_string());
    // This also fails outside the sandbox, before any object names the address.
    drop(TcpListener::bind((HOST, port))?);
    let mut original = Cluster::control_plane_and(&["--store-client-port", &tests::free_port()?.to_string()])?;
    let kubectl = original.kubectl()?;
    kubectl.run_with("create -f -", &(filled(OF_THE_ORIGINAL) + filled(WEBHOOK).as_str()))?;
    let ca = "config view --raw -o jsonpath={..certificate-authority-data}";
    run(home.privileged("xebec", "snapshot save snapshot --data-dir").arg(original.data_dir()), "")?.ok()?;
    fs::set_permissions(home.path("snapshot"), PermissionsExt::from_mode(0o444))?;
    let token = fs::read_to_string(original.data_dir().join("server/token"))?;
    original.stop()?;
    let servers = TcpListener::bind((HOST, port))?;
    servers.set_nonblocking(true)?;

    let copy = home.start(&format!("--from snapshot --save state --token {token}"))?;
    assert_ne!(copy.kubectl.run(ca)?, kubectl.run(ca)?);
    shows(&copy.kubectl, "get secret password -o jsonpath={.data.a}", "Yg==")?;
    copy.kubectl.run("run pod --image none")?;
    shows(&copy.kubectl, "get pod pod -o jsonpath={.spec.nodeName},{.status.phase}", "worker,Running")?;
    copy.kubectl.fail("logs pod", "")?;
    copy.kubectl.fail("get --raw /api/v1/namespaces/default/services/outside/proxy/", "")?;
    copy.kubectl.run("create configmap accepted")?;
    copy.kubectl.run_with("create -f -", &filled(WEBHOOK))?;
    tests::eventually("the webhook applies", super::TIMEOUT, || {
        copy.kubectl.fail("create configmap refused --dry-run=server", "")
    })?;
    copy.finish()?;
    // A webhook that fails must not keep the cluster from starting.
    home.start("--from state")?.finish()?;

    let without_token = home.start("--from snapshot")?;
    shows(&without_token.kubectl, "get secrets,nodes -o name", "node/worker")?;
    without_token.finish()?;
    let mut with_node = home.privileged("xebec", "run --node --from state true");
    contains(&run(&mut with_node, "")?.stderr, "leave out --node")?;
    ensure!(servers.accept().is_err(), "a server of the original was contacted");
    home.is_clean()
}
