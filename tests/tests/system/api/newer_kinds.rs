//! Tests, through kubectl, of the kinds that are served behind a feature gate. The situations are those of upstream's conformance tests.

use std::time::Duration;

use anyhow::{Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use serde_json::{Value, json};
use tests::{Cluster, Kubectl, eventually};

const TIMEOUT: Duration = Duration::from_secs(120);
const CERTIFICATES: &str = "certificates.k8s.io/v1";
const SIGNER: &str = "example.com/signer";
const AS_NODE: &str = "--as system:node:n --as-group system:nodes";
const MERGE: &str = "--type merge --patch-file /dev/stdin";

/// Creates an object, and returns what was stored.
fn create(kubectl: &Kubectl, user: &str, object: &Value) -> Result<Value> {
    let created = kubectl.run_with(&format!("create --validate=false -o json -f - {user}"), &object.to_string())?;
    Ok(serde_json::from_str(&created)?)
}

fn expect_rejection<T>(outcome: Result<T>, words: &str) -> Result<()> {
    let why = outcome.err().map(|error| format!("{error:#}")).unwrap_or_default();
    ensure!(why.contains(words), "expected a rejection with {words:?}, got {why:?}");
    Ok(())
}

/// Gives the user `jane` all verbs on the resources of `certificates.k8s.io`, but none on signers.
fn allow_jane(kubectl: &Kubectl, resources: &[&str]) -> Result<()> {
    let role = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": "jane"},
        "rules": [{"apiGroups": ["certificates.k8s.io"], "resources": resources, "verbs": ["*"]}]});
    create(kubectl, "", &role)?;
    kubectl.run("create clusterrolebinding jane --clusterrole jane --user jane")?;
    let list = format!("get {} --as jane", resources[0]);
    eventually("the role holds", TIMEOUT, || kubectl.run(&list).map(drop))
}

#[test]
fn creating_a_trust_bundle_with_a_signer_name_needs_the_attest_permission_for_that_signer() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let kubectl = cluster.kubectl()?;
    allow_jane(&kubectl, &["clustertrustbundles"])?;
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = params.self_signed(&KeyPair::generate()?)?.pem();
    let bundle = |name: &str, signer: &str| {
        json!({"apiVersion": CERTIFICATES, "kind": "ClusterTrustBundle", "metadata": {"name": name},
            "spec": {"signerName": signer, "trustBundle": ca}})
    };
    let signed = bundle("example.com:signer:a", SIGNER);
    create(&kubectl, "--as jane", &bundle("without-signer", ""))?;
    expect_rejection(create(&kubectl, "--as jane", &signed), "not permitted to attest")?;
    expect_rejection(create(&kubectl, "", &bundle("a", SIGNER)), "must be named with prefix")?;
    create(&kubectl, "", &signed)?;

    let selected = kubectl.run(&format!(
        "get clustertrustbundles --no-headers --field-selector spec.signerName={SIGNER} --as system:serviceaccount:default:any"
    ))?;
    ensure!(selected.split_whitespace().eq(["example.com:signer:a", SIGNER]), "{selected}");
    let emptied = json!({"spec": {"trustBundle": "no certificate"}}).to_string();
    let patch = format!("patch clustertrustbundle without-signer {MERGE}");
    expect_rejection(kubectl.run_with(&patch, &emptied), "at least one trust anchor")
}

/// Creates the node `n`, and a pod on it that mounts a pod certificate. Returns the PodCertificateRequest that the node would create for
/// that pod.
fn request_of_a_pod(kubectl: &Kubectl) -> Result<Value> {
    let object = |kind: &str, name: &str| json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}});
    let mut pod = object("Pod", "p");
    let source = json!({"podCertificate": {"signerName": SIGNER, "keyType": "ECDSAP256", "keyPath": "key"}});
    pod["spec"] = json!({"nodeName": "n", "serviceAccountName": "s", "containers": [{"name": "c", "image": "i"}],
        "tolerations": [{"operator": "Exists"}], "volumes": [{"name": "v", "projected": {"sources": [source]}}]});
    let uid = |object: Value| anyhow::Ok(create(kubectl, "", &object)?["metadata"]["uid"].take());
    let (node, account) = (uid(object("Node", "n"))?, uid(object("ServiceAccount", "s"))?);
    let stub = CertificateParams::default().serialize_request(&KeyPair::generate()?)?;
    Ok(json!({"apiVersion": CERTIFICATES, "kind": "PodCertificateRequest", "metadata": {"name": "r"},
        "spec": {"signerName": SIGNER, "podName": "p", "podUID": uid(pod)?, "serviceAccountName": "s", "serviceAccountUID": account,
            "nodeName": "n", "nodeUID": node, "stubPKCS10Request": STANDARD.encode(stub.der())}}))
}

#[test]
fn node_can_request_a_pod_certificate_and_only_the_named_signer_may_answer() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let kubectl = cluster.kubectl()?;
    allow_jane(&kubectl, &["podcertificaterequests", "podcertificaterequests/status"])?;
    let request = request_of_a_pod(&kubectl)?;
    let mut foreign = request.clone();
    foreign["spec"]["signerName"] = "example.com/other".into();
    expect_rejection(create(&kubectl, AS_NODE, &foreign), "mounts no podCertificate")?;
    let created = create(&kubectl, AS_NODE, &request)?;
    ensure!(created["spec"]["maxExpirationSeconds"] == 86400, "{created}");

    let list = format!("get podcertificaterequests --no-headers {AS_NODE}");
    expect_rejection(kubectl.run(&list), "with nodeName field selector")?;
    let answer = |outcome: &str, user: &str| {
        let condition =
            json!({"type": outcome, "status": "True", "reason": "Test", "lastTransitionTime": "2026-01-01T00:00:00Z"});
        let patch = format!("patch podcertificaterequest r --subresource status {MERGE} {user}");
        kubectl.run_with(&patch, &json!({"status": {"conditions": [condition]}}).to_string())
    };
    expect_rejection(answer("Denied", "--as jane"), "is not permitted to")?;
    answer("Denied", "")?;
    expect_rejection(answer("Failed", ""), "immutable after")?;
    let own = kubectl.run(&format!("{list} --field-selector spec.nodeName=n"))?;
    ensure!(own.split_whitespace().eq(["r", "p", "s", "n", SIGNER, "Denied", "<none>"]), "{own}");
    Ok(())
}

#[test]
fn device_taint_rules_and_storage_version_migrations_are_validated_and_listed() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let kubectl = cluster.kubectl()?;
    let rule = json!({"apiVersion": "resource.k8s.io/v1", "kind": "DeviceTaintRule", "metadata": {"name": "r"},
        "spec": {"deviceSelector": {"driver": "example.com"}, "taint": {"key": "k", "value": "v", "effect": "None"}}});
    let created = create(&kubectl, "", &rule)?;
    ensure!(created["spec"]["taint"]["timeAdded"].is_string(), "{created}");
    let effect = json!({"spec": {"taint": {"effect": "NoSchedule"}}}).to_string();
    let patch = format!("patch devicetaintrule r {MERGE} -o jsonpath={{.metadata.generation}}");
    ensure!(kubectl.run_with(&patch, &effect)?.trim() == "2");
    let rules = kubectl.run("get devicetaintrules --no-headers")?;
    ensure!(rules.split_whitespace().take(4).eq(["r", "k", "v", "NoSchedule"]), "{rules}");
    kubectl.run("get resourceslices --field-selector spec.pool.name=p")?;

    let migration = json!({"apiVersion": "storagemigration.k8s.io/v1", "kind": "StorageVersionMigration", "metadata": {"name": "m"},
        "spec": {"resource": {"group": "apps", "resource": "daemonsets"}}});
    create(&kubectl, "", &migration)?;
    let other = json!({"spec": {"resource": {"resource": "deployments"}}}).to_string();
    let patch = format!("patch storageversionmigration m {MERGE}");
    expect_rejection(kubectl.run_with(&patch, &other), "field is immutable")?;
    let migrations = kubectl.run("get storageversionmigrations --no-headers")?;
    ensure!(migrations.split_whitespace().take(2).eq(["m", "daemonsets.apps"]), "{migrations}");

    let metrics = kubectl.run("get --raw /apis/metrics.k8s.io/v1/nodes")?;
    ensure!(serde_json::from_str::<Value>(&metrics)?["apiVersion"] == "metrics.k8s.io/v1", "{metrics}");
    Ok(())
}
