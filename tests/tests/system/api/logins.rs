//! Tests of the login methods for teams, through kubectl, against an OIDC issuer and webhooks that the tests run.

mod admission_manifests;
mod masters;
mod mistakes;
mod oidc;
mod service_accounts;
mod webhooks;

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tests::{Cluster, Kubectl, contains, eventually};

const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

fn start(flags: &[String]) -> Result<Cluster> {
    Cluster::control_plane_and(&flags.iter().map(String::as_str).collect::<Vec<_>>())
}

/// Runs kubectl with a token and no certificate.
fn with_token(cluster: &Cluster, token: &str, arguments: &str, input: &str) -> Result<String> {
    let (ca, port) = (cluster.data_dir().join("server/tls/ca.crt"), cluster.port());
    let flags = format!("--server=https://127.0.0.1:{port} --certificate-authority={} --token={token}", ca.display());
    Kubectl::new(cluster.kubectl()?.program(), "/dev/null").run_with(&format!("{flags} {arguments}"), input)
}

/// Does what `kubectl auth whoami` does, which older versions of kubectl lack.
fn whoami(cluster: &Cluster, token: &str) -> Result<Value> {
    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
    let create = "create --raw /apis/authentication.k8s.io/v1/selfsubjectreviews -f -";
    let review: Value = serde_json::from_str(&with_token(cluster, token, create, &review.to_string())?)?;
    Ok(review["status"]["userInfo"].clone())
}

fn token_review(cluster: &Cluster, spec: Value) -> Result<String> {
    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": spec});
    cluster.kubectl()?.run_with("create --raw /apis/authentication.k8s.io/v1/tokenreviews -f -", &review.to_string())
}

/// Checks that `token` is rejected: kubectl gets 401, and a TokenReview gives `reason`.
fn rejected(cluster: &Cluster, token: &str, reason: &str) -> Result<()> {
    contains(&format!("{:?}", whoami(cluster, token)), "Unauthorized")?;
    contains(&token_review(cluster, json!({"token": token}))?, reason)
}

/// Waits until `/readyz` shows `line`. The readiness check must still pass.
fn shows(cluster: &Cluster, line: &str) -> Result<()> {
    eventually(line, WAIT_TIMEOUT, || contains(&cluster.kubectl()?.run("get --raw /readyz?verbose")?, line))
}

fn equal(found: &Value, expect: Value) -> Result<()> {
    ensure!(*found == expect, "expected {expect}, got {found}");
    Ok(())
}
