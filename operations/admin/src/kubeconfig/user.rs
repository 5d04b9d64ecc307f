//! Creates an additional user: a client certificate through the API's certificate signing requests, and a binding to a role.

use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use http::header::CONTENT_TYPE;
use http::{Method, Request};
use kube::Client;
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};
use serde_json::{Value, json};

use super::User;
use crate::poll;

const REQUESTS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
const RBAC: &str = "rbac.authorization.k8s.io";
const ISSUE_TIMEOUT: Duration = Duration::from_secs(60);
/// How much earlier than requested a certificate may expire without a warning. It allows for clocks that differ, and for backdating.
const TOLERANCE: Duration = Duration::from_secs(600);

/// Has the cluster issue a client certificate for the `wanted` user, binds the user's role if one is given, and returns the user's entry
/// for a kubeconfig. The private key is generated locally, and is never sent to the cluster.
pub async fn create(client: &Client, wanted: &User, namespace: Option<&str>) -> Result<Value> {
    let user = wanted.name.as_str();
    ensure!(!user.starts_with("system:"), "--user: names that begin with system: belong to the cluster's own parts");
    if let Some(role) = &wanted.role {
        // A binding to a role that does not exist is accepted, and grants nothing.
        let path = format!("/apis/{RBAC}/v1/clusterroles/{}", escape(role));
        send(client, Method::GET, &path, None).await.context("--role")?;
    }
    let (key, mut params) = (KeyPair::generate()?, CertificateParams::default());
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, user);
    let request = params.serialize_request(&key)?.pem()?;
    let certificate = issue(client, &request, wanted.lifetime).await.context("cannot issue a certificate")?;
    let pem = String::from_utf8(BASE64_STANDARD.decode(&certificate)?)?;
    if let Some(warning) = early_expiry(&pem, SystemTime::now() + wanted.lifetime) {
        eprintln!("warning: {warning}");
    }
    if let Some(role) = &wanted.role {
        bind(client, user, role, namespace).await.context("cannot bind --role")?;
    }
    Ok(json!({"client-certificate-data": certificate, "client-key-data": BASE64_STANDARD.encode(key.serialize_pem())}))
}

/// Returns a warning if the certificate `pem` expires before the `wanted` time.
fn early_expiry(pem: &str, wanted: SystemTime) -> Option<String> {
    let end = pki::not_after(pem).filter(|end| *end + TOLERANCE < wanted)?;
    let end = jiff::Timestamp::try_from(end).ok()?;
    Some(format!(
        "the certificate expires at {end:.0}, earlier than --expires asks: --cluster-signing-duration or the CA's expiry limits it"
    ))
}

/// Has the cluster sign a certificate request, and returns the certificate in base64.
async fn issue(client: &Client, request: &str, lifetime: Duration) -> Result<String> {
    let spec = json!({
        "request": BASE64_STANDARD.encode(request),
        "signerName": "kubernetes.io/kube-apiserver-client",
        "expirationSeconds": lifetime.as_secs(),
        "usages": ["client auth"],
    });
    let request = json!({"metadata": {"generateName": "xebec-user-"}, "spec": spec});
    let mut request = send(client, Method::POST, REQUESTS, Some(request)).await?;
    let path = format!("{REQUESTS}/{}", request["metadata"]["name"].as_str().unwrap_or_default());
    request["status"] = json!({"conditions": [{"type": "Approved", "status": "True", "reason": "XebecKubeconfig"}]});
    send(client, Method::PUT, &format!("{path}/approval"), Some(request)).await?;
    poll::until(ISSUE_TIMEOUT, async || {
        let request = send(client, Method::GET, &path, None).await?;
        let certificate = request["status"]["certificate"].as_str().map(str::to_owned);
        certificate.context("the request was not signed; `kubectl describe csr` says why")
    })
    .await
}

/// Binds `role` to `user`. The binding's name is derived from both, so a new certificate for the same user adds no second binding.
async fn bind(client: &Client, user: &str, role: &str, namespace: Option<&str>) -> Result<()> {
    let (kind, collection, flag) = match namespace {
        Some(name) => ("RoleBinding", format!("namespaces/{}/rolebindings", escape(name)), format!(" -n {name}")),
        None => ("ClusterRoleBinding", "clusterrolebindings".to_owned(), String::new()),
    };
    let name = format!("xebec:user:{user}:{role}");
    let binding = json!({
        "apiVersion": format!("{RBAC}/v1"),
        "kind": kind,
        "metadata": {"name": name},
        "roleRef": {"apiGroup": RBAC, "kind": "ClusterRole", "name": role},
        "subjects": [{"apiGroup": RBAC, "kind": "User", "name": user}],
    });
    let path = format!("/apis/{RBAC}/v1/{collection}/{}", escape(&name));
    send(client, Method::PUT, &path, Some(binding)).await?;
    eprintln!("To revoke this role: kubectl delete {} {name}{flag}", kind.to_lowercase());
    Ok(())
}

fn escape(segment: &str) -> String {
    percent_encoding::utf8_percent_encode(segment, percent_encoding::NON_ALPHANUMERIC).to_string()
}

async fn send(client: &Client, method: Method, path: &str, body: Option<Value>) -> Result<Value> {
    let request = Request::builder().method(method).uri(path).header(CONTENT_TYPE, "application/json");
    let body = body.map(|body| body.to_string().into_bytes());
    let request = request.body(body.unwrap_or_default())?;
    Ok(client.request(request).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_that_expires_earlier_than_requested_gives_a_warning_with_its_expiry() {
        let mut params = CertificateParams::default();
        params.not_after = rcgen::date_time_ymd(2030, 1, 1);
        let pem = params.self_signed(&KeyPair::generate().unwrap()).unwrap().pem();
        let end = SystemTime::from(params.not_after);
        assert_eq!(early_expiry(&pem, end + Duration::from_secs(5)), None);
        let warning = early_expiry(&pem, end + Duration::from_secs(86_400)).unwrap();
        assert!(warning.contains("2030-01-01T00:00:00Z"), "{warning}");
    }
}
