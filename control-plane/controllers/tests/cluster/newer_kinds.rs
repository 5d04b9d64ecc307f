//! Tests of the kinds that are served behind a feature gate. The situations are those of upstream's conformance tests.

use anyhow::Result;
use api_machinery::ObjectExt;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use serde_json::{Value, json};

use crate::fixture::{Api, Cluster, fails, until};

const SIGNER: &str = "example.com/signer";
const BUNDLES: &str = "clustertrustbundles";
const REQUESTS: &str = "podcertificaterequests";

/// Returns the client of a user who has all verbs on these resources of `certificates.k8s.io`, but none on signers.
async fn allow_jane(api: &Api, resources: &[&str]) -> Result<Api> {
    let rule = json!({"apiGroups": ["certificates.k8s.io"], "resources": resources, "verbs": ["*"]});
    api.create("clusterroles", json!({"metadata": {"name": "jane"}, "rules": [rule]})).await?;
    let binding = json!({"metadata": {"name": "jane"}, "roleRef": {"kind": "ClusterRole", "name": "jane"},
        "subjects": [{"kind": "User", "name": "jane"}]});
    api.create("clusterrolebindings", binding).await?;
    let jane = api.as_user("jane", &[]);
    until("the role holds", async || jane.list(resources[0]).await).await;
    Ok(jane)
}

#[tokio::test]
async fn creating_a_trust_bundle_with_a_signer_name_needs_the_attest_permission_for_that_signer() -> Result<()> {
    let cluster = Cluster::without_nodes().await;
    let api = &cluster.api();
    let jane = allow_jane(api, &[BUNDLES]).await?;
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = params.self_signed(&KeyPair::generate()?)?.pem();
    let bundle = |name: &str, signer: &str| json!({"metadata": {"name": name}, "spec": {"signerName": signer, "trustBundle": ca}});
    let signed = bundle("example.com:signer:a", SIGNER);
    jane.create(BUNDLES, bundle("without-signer", "")).await?;
    fails(jane.create(BUNDLES, signed.clone()).await, "not permitted to attest")?;
    fails(api.create(BUNDLES, bundle("a", SIGNER)).await, "must be named with prefix")?;
    api.create(BUNDLES, signed).await?;

    let account = api.as_user("system:serviceaccount:default:any", &[]);
    let selected = account.rows(&format!("{BUNDLES}?fieldSelector=spec.signerName={SIGNER}")).await?;
    assert_eq!(selected, [format!("example.com:signer:a {SIGNER}")]);
    let emptied = json!({"spec": {"trustBundle": "no certificate"}});
    fails(api.merge("clustertrustbundles/without-signer", emptied).await, "at least one trust anchor")?;
    cluster.stop().await;
    Ok(())
}

/// Creates the node `n`, and a pod on it that mounts a pod certificate. Returns the PodCertificateRequest that the node would create for
/// that pod.
async fn request_of_a_pod(api: &Api) -> Result<Value> {
    let node = api.create("nodes", json!({"metadata": {"name": "n"}})).await?;
    let account = api.create("serviceaccounts", json!({"metadata": {"name": "s"}})).await?;
    let source = json!({"podCertificate": {"signerName": SIGNER, "keyType": "ECDSAP256", "keyPath": "key"}});
    let spec = json!({"nodeName": "n", "serviceAccountName": "s", "containers": [{"name": "c", "image": "i"}],
        "tolerations": [{"operator": "Exists"}], "volumes": [{"name": "v", "projected": {"sources": [source]}}]});
    let pod = api.create("pods", json!({"metadata": {"name": "p"}, "spec": spec})).await?;
    let stub = CertificateParams::default().serialize_request(&KeyPair::generate()?)?;
    Ok(json!({"metadata": {"name": "r"},
        "spec": {"signerName": SIGNER, "podName": "p", "podUID": pod.uid(), "serviceAccountName": "s", "serviceAccountUID": account.uid(),
            "nodeName": "n", "nodeUID": node.uid(), "stubPKCS10Request": STANDARD.encode(stub.der())}}))
}

#[tokio::test]
async fn node_can_request_a_pod_certificate_and_only_the_named_signer_may_answer() -> Result<()> {
    let cluster = Cluster::without_nodes().await;
    let api = &cluster.api();
    let request = request_of_a_pod(api).await?;
    let jane = allow_jane(api, &[REQUESTS, "podcertificaterequests/status"]).await?;
    let node = api.as_user("system:node:n", &["system:nodes"]);
    let mut foreign = request.clone();
    foreign["spec"]["signerName"] = "example.com/other".into();
    fails(node.create(REQUESTS, foreign).await, "mounts no podCertificate")?;
    assert_eq!(node.create(REQUESTS, request).await?["spec"]["maxExpirationSeconds"], 86400);

    fails(node.rows(REQUESTS).await, "with nodeName field selector")?;
    let answer = async |user: &Api, outcome: &str| {
        let condition =
            json!({"type": outcome, "status": "True", "reason": "Test", "lastTransitionTime": "2026-01-01T00:00:00Z"});
        user.merge("podcertificaterequests/r/status", json!({"status": {"conditions": [condition]}})).await
    };
    fails(answer(&jane, "Denied").await, "is not permitted to")?;
    answer(api, "Denied").await?;
    fails(answer(api, "Failed").await, "immutable after")?;
    let own = node.rows(&format!("{REQUESTS}?fieldSelector=spec.nodeName=n")).await?;
    assert_eq!(own, [format!("r p s n {SIGNER} Denied <none>")]);
    cluster.stop().await;
    Ok(())
}

#[tokio::test]
async fn device_taint_rules_and_storage_version_migrations_are_validated_and_listed() -> Result<()> {
    let cluster = Cluster::without_nodes().await;
    let api = &cluster.api();
    let spec =
        json!({"deviceSelector": {"driver": "example.com"}, "taint": {"key": "k", "value": "v", "effect": "None"}});
    let created = api.create("devicetaintrules", json!({"metadata": {"name": "r"}, "spec": spec})).await?;
    assert!(created["spec"]["taint"]["timeAdded"].is_string(), "{created}");
    let changed = api.merge("devicetaintrules/r", json!({"spec": {"taint": {"effect": "NoSchedule"}}})).await?;
    assert_eq!(changed["metadata"]["generation"], 2);
    let rules = api.rows("devicetaintrules").await?;
    assert!(rules[0].starts_with("r k v NoSchedule"), "{rules:?}");
    api.list("resourceslices?fieldSelector=spec.pool.name=p").await?;

    let migration =
        json!({"metadata": {"name": "m"}, "spec": {"resource": {"group": "apps", "resource": "daemonsets"}}});
    api.create("storageversionmigrations", migration).await?;
    let other = json!({"spec": {"resource": {"resource": "deployments"}}});
    fails(api.merge("storageversionmigrations/m", other).await, "field is immutable")?;
    let migrations = api.rows("storageversionmigrations").await?;
    assert!(migrations[0].starts_with("m daemonsets.apps"), "{migrations:?}");

    assert_eq!(api.get("/apis/metrics.k8s.io/v1/nodes").await?["apiVersion"], "metrics.k8s.io/v1");
    cluster.stop().await;
    Ok(())
}
