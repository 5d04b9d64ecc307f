//! Tests the admission of pods whose service account limits the Secrets that they may use.

use super::*;

const BY: &str = "is not allowed because service account limited does not reference that";

/// A function that builds a pod spec which refers to the named Secret in some field.
type PodSpecWith = fn(&str) -> Value;

fn cluster() -> Cluster {
    let cluster = Cluster::new();
    let account = |name: &str, value: &str| {
        let annotations = json!({"kubernetes.io/enforce-mountable-secrets": value});
        json!({
            "metadata": {"namespace": "a", "name": name, "annotations": annotations},
            "secrets": [{"name": "listed"}],
            "imagePullSecrets": [{"name": "registry"}],
        })
    };
    let accounts = [("limited", "true"), ("free", "false")];
    for (name, value) in accounts {
        let account = account(name, value);
        cluster.objects.put("", "serviceaccounts", account);
    }
    cluster
}

#[tokio::test]
async fn pods_may_use_only_the_secrets_that_their_service_account_lists() {
    let cluster = cluster();
    let cases: [(PodSpecWith, &str); 7] = [
        (
            |name| json!({"volumes": [{"name": "v", "secret": {"secretName": name}}]}),
            "volume with secret.secretName=\"other\"",
        ),
        (
            |name| json!({"volumes": [{"name": "v", "projected": {"sources": [{"secret": {"name": name}}]}}]}),
            "volume with secret.secretName=\"other\"",
        ),
        (
            |name| json!({"volumes": [{"name": "v", "csi": {"nodePublishSecretRef": {"name": name}}}]}),
            "volume with secret.secretName=\"other\"",
        ),
        (
            |name| json!({"containers": [{"name": "c", "envFrom": [{"secretRef": {"name": name}}]}]}),
            "container c with envFrom referencing secret.secretName=\"other\"",
        ),
        (
            |name| {
                let variable = json!({"name": "E", "valueFrom": {"secretKeyRef": {"name": name}}});
                json!({"containers": [{"name": "c", "env": [variable]}]})
            },
            "container c with envVar E referencing secret.secretName=\"other\"",
        ),
        (
            |name| json!({"initContainers": [{"name": "i", "envFrom": [{"secretRef": {"name": name}}]}]}),
            "init container i with envFrom referencing secret.secretName=\"other\"",
        ),
        (
            |name| {
                let name = if name == "listed" { "registry" } else { name };
                json!({"imagePullSecrets": [{"name": "registry"}, {"name": name}]})
            },
            "imagePullSecrets[1].name=\"other\"",
        ),
    ];
    for (spec_with, expect) in cases {
        let spec = |account: &str, name: &str| {
            let mut spec = spec_with(name);
            spec["serviceAccountName"] = account.into();
            pod(spec)
        };
        for allowed in [spec("limited", "listed"), spec("free", "other")] {
            cluster.write("pods", allowed, None).await.expect(expect);
        }
        let what = if expect.starts_with("image") { "imagePullSecret" } else { "secret" };
        let expect = format!("pods \"p\" is forbidden: {expect} {BY} {what}");
        cluster.refused("pods", spec("limited", "other"), &expect).await;
    }
}

#[tokio::test]
async fn ephemeral_containers_may_use_only_secrets_that_the_account_lists() {
    let cluster = cluster();
    let old =
        pod(json!({"serviceAccountName": "limited", "volumes": [{"name": "v", "secret": {"secretName": "old"}}]}));
    let with = |name: &str| {
        let mut pod = old.clone();
        let container = json!({"name": "e", "envFrom": [{"secretRef": {"name": name}}]});
        pod["spec"]["ephemeralContainers"] = json!([container]);
        pod
    };
    let resource = "pods/ephemeralcontainers";
    let listed = cluster.write(resource, with("listed"), Some(old.clone()));
    listed.await.expect("listed");
    let refused = cluster.write(resource, with("other"), Some(old.clone())).await;
    let expect = format!(
        "pods \"p\" is forbidden: ephemeral container e with envFrom referencing secret.secretName=\"other\" {BY} secret"
    );
    assert_eq!(refused.expect_err("refused"), expect);
}
