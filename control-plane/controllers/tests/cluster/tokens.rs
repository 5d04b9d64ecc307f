//! Tests the legacy tokens of service accounts, from the empty Secret to the deletion of the account.

use crate::fixture::Cluster;
use k8s_openapi::api::core::v1::{Secret, ServiceAccount};
use serde_json::json;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_secret_gets_a_token_and_is_deleted_when_its_service_account_is_deleted() {
    let cluster = Cluster::start().await;
    let account = cluster.create_in::<ServiceAccount>("default", json!({"metadata": {"name": "ci"}})).await;
    let secret = |account: &str| {
        json!({"metadata": {"name": format!("{account}-token"),
            "annotations": {"kubernetes.io/service-account.name": account}},
            "type": "kubernetes.io/service-account-token"})
    };
    cluster.create_in::<Secret>("default", secret("ci")).await;
    let is_full = |secret: &Secret| {
        let data = secret.data.clone().unwrap_or_default();
        let keys: Vec<_> = data.keys().map(String::as_str).collect();
        keys == ["ca.crt", "namespace", "token"]
    };
    let filled = cluster.eventually::<Secret>("default", "ci-token", is_full).await;
    let data = filled.data.expect("data");
    assert!(data["ca.crt"].0.starts_with(b"-----BEGIN CERTIFICATE"));
    assert_eq!(data["namespace"].0, b"default");
    let annotations = filled.metadata.annotations.expect("annotations");
    assert_eq!(Some(&annotations["kubernetes.io/service-account.uid"]), account.metadata.uid.as_ref());
    // One for nobody is not kept.
    cluster.create_in::<Secret>("default", secret("nobody")).await;
    cluster.eventually_gone::<Secret>("default", "nobody-token").await;
    cluster.delete::<ServiceAccount>("default", "ci", None).await;
    cluster.eventually_gone::<Secret>("default", "ci-token").await;
    cluster.stop().await;
}
