//! Tests that a pod can serve TLS with a certificate from its volume, and can read a trust bundle. The test itself acts as the
//! certificate's signer. Needs root.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::{SignedDuration, Timestamp};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, CertifiedIssuer, DnType, IsCa, KeyPair,
};
use serde_json::{Value, json};
use tests::{CLOCK_OFFSET, Cluster, Kubectl, Preload, built, contains, eventually, run};

/// The timeout for one step on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);
const SIGNER: &str = "example.com/signer";
/// How far the test sets the clock ahead so that a pod certificate is certainly due for renewal. The API allows a renewal 10 minutes after
/// a certificate's start at the earliest, and the node adds up to 5 minutes.
const PAST_RENEWAL: SignedDuration = SignedDuration::from_mins(16);

/// A Python TLS server that reads its key and certificate for each connection, as a program must in order to see renewals.
const SERVER: &str = r#"
import socket, ssl
listener = socket.create_server(("0.0.0.0", 8443))
while True:
    connection, _ = listener.accept()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("/tls/credentials.pem")
    try:
        with context.wrap_socket(connection, server_side=True) as client:
            client.recv(1)
    except OSError:
        pass
"#;

/// A Python TLS client that verifies the server with the CA on standard input, and prints the server's subject. It ignores validity times,
/// since the cluster's clock is set ahead.
const CLIENT: &str = r#"
import socket, ssl, sys
NO_CHECK_TIME = 0x200000
context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
context.load_verify_locations(cadata=sys.stdin.read())
context.verify_flags |= NO_CHECK_TIME
with context.wrap_socket(socket.create_connection((sys.argv[1], 8443), 10), server_hostname="web.test") as server:
    print(server.getpeercert()["subject"])
"#;

type Ca = CertifiedIssuer<'static, KeyPair>;

fn new_ca(name: &str) -> Result<Ca> {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    Ok(CertifiedIssuer::self_signed(params, KeyPair::generate()?)?)
}

fn publish(kubectl: &Kubectl, ca: &Ca) -> Result<()> {
    let bundle = json!({"apiVersion": "certificates.k8s.io/v1", "kind": "ClusterTrustBundle",
        "metadata": {"name": "example.com:signer:1"}, "spec": {"signerName": SIGNER, "trustBundle": ca.pem()}});
    kubectl.run_with("apply -f -", &bundle.to_string()).map(drop)
}

/// Returns the manifest of a pod that runs a TLS server with a pod certificate. The server runs on the host's Python, because the example
/// image has no TLS server.
fn pod(name: &str, key_type: &str) -> String {
    let sources = json!([
        {"podCertificate": {"signerName": SIGNER, "keyType": key_type, "credentialBundlePath": "credentials.pem"}},
        {"clusterTrustBundle": {"signerName": SIGNER, "labelSelector": {}, "path": "trust.pem"}},
        {"clusterTrustBundle": {"signerName": "kubernetes.io/kube-apiserver-serving", "labelSelector": {}, "path": "api.pem"}},
    ]);
    let script = r#"ln -sf usr/lib usr/lib64 /host/ && exec chroot /host /usr/bin/python3 -c "$0""#;
    let mounts =
        json!([{"name": "usr", "mountPath": "/host/usr", "readOnly": true}, {"name": "tls", "mountPath": "/host/tls"}]);
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
        "terminationGracePeriodSeconds": 0,
        "volumes": [{"name": "usr", "hostPath": {"path": "/usr"}}, {"name": "tls", "projected": {"sources": sources}}],
        "containers": [{"name": "c", "image": "xebec-example:1", "command": ["sh", "-c", script, SERVER], "volumeMounts": mounts}]}})
    .to_string()
}

fn open_requests(kubectl: &Kubectl, pod: &str) -> Result<Vec<Value>> {
    let list: Value = serde_json::from_str(&kubectl.run("get podcertificaterequests -o json")?)?;
    let mut all = list["items"].as_array().context("a list")?.clone();
    all.retain(|request| request["spec"]["podName"] == pod && request["status"]["conditions"].is_null());
    Ok(all)
}

/// Waits for the pod's PodCertificateRequest and answers it. The request gets the status that the function `status` returns for it, and a
/// true condition of the type `condition`.
fn answer(kubectl: &Kubectl, pod: &str, condition: &str, status: impl Fn(&Value) -> Result<Value>) -> Result<()> {
    let mut request =
        eventually("the node asks", TIMEOUT, || open_requests(kubectl, pod)?.pop().context("no open request"))?;
    request["status"] = status(&request)?;
    request["status"]["conditions"] = json!([{"type": condition, "status": "True", "reason": "Tested", "message": "by the test",
        "lastTransitionTime": "2026-01-01T00:00:00Z"}]);
    kubectl.run_with("replace --subresource=status -f -", &request.to_string()).map(drop)
}

/// Acts as the signer for a pod's PodCertificateRequest. The certificate is valid for two hours from the request's creation time, so that
/// it matches the cluster's clock.
fn issue(kubectl: &Kubectl, ca: &Ca, common_name: &str) -> Result<()> {
    answer(kubectl, "web", "Issued", |request| {
        let stub = STANDARD.decode(request["spec"]["stubPKCS10Request"].as_str().context("a stub")?)?;
        let start: Timestamp = request["metadata"]["creationTimestamp"].as_str().context("a time")?.parse()?;
        let mut params = CertificateParams::new(["web.test".to_owned()])?;
        params.distinguished_name.push(DnType::CommonName, common_name);
        params.not_before = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(start.as_second().try_into()?);
        params.not_after = params.not_before + Duration::from_secs(7200);
        let key = CertificateSigningRequestParams::from_der(&stub.into())?.public_key;
        let after = |minutes| (start + SignedDuration::from_mins(minutes)).to_string();
        Ok(
            json!({"certificateChain": params.signed_by(&key, ca)?.pem(), "notBefore": after(0), "beginRefreshAt": after(10), "notAfter": after(120)}),
        )
    })
}

fn serves(kubectl: &Kubectl, ca: &Ca, common_name: &str) -> Result<()> {
    eventually("the pod serves its certificate", TIMEOUT, || {
        let address = kubectl.run("get pod web -o jsonpath={.status.podIP}")?;
        ensure!(!address.is_empty(), "{}", kubectl.run("get events")?);
        let subject = run(Command::new("python3").args(["-c", CLIENT, &address]), &ca.pem())?.ok()?;
        contains(&subject, common_name)
    })
}

fn reads(kubectl: &Kubectl, file: &str, expected: &str) -> Result<()> {
    eventually(file, TIMEOUT, || {
        let found = kubectl.run(&format!("exec web -- cat /host/tls/{file}"))?;
        ensure!(found.trim() == expected.trim(), "{found}");
        Ok(())
    })
}

#[test]
fn pod_serves_tls_with_its_pod_certificate_and_gets_the_renewed_certificate() -> Result<()> {
    let mut cluster = Cluster::with_node()?;
    let (kubectl, ca) = (cluster.kubectl()?, new_ca("one")?);
    publish(&kubectl, &ca)?;
    eventually("the pod is created", TIMEOUT, || kubectl.run_with("create -f -", &pod("web", "ED25519")))?;
    kubectl.run_with("create -f -", &pod("denied", "ECDSAP521"))?;
    issue(&kubectl, &ca, "first")?;
    answer(&kubectl, "denied", "Denied", |_| Ok(json!({})))?;
    serves(&kubectl, &ca, "first")?;
    let api_ca = kubectl.run(r"get configmap kube-root-ca.crt -o jsonpath={.data.ca\.crt}")?;
    reads(&kubectl, "api.pem", &api_ca)?;
    reads(&kubectl, "trust.pem", &ca.pem())?;
    eventually("the denial is reported", TIMEOUT, || {
        let events = kubectl.run("get events --field-selector=involvedObject.name=denied,reason=Denied")?;
        contains(&events, r#"was denied, reason="Tested""#)
    })?;
    kubectl.run("delete pod denied --wait=false")?;

    // A restarted agent keeps the certificate, and can update the volume's other files without the signer.
    let clock = Preload::of(cluster.data_dir());
    cluster.stop()?;
    cluster.environment = clock.environment(None, Some(&built(CLOCK_OFFSET)?))?;
    cluster.spawn()?;
    cluster.wait_ready()?;
    let other = new_ca("two")?;
    publish(&kubectl, &other)?;
    reads(&kubectl, "trust.pem", &other.pem())?;
    ensure!(open_requests(&kubectl, "web")?.is_empty(), "the restarted agent asked again");
    serves(&kubectl, &ca, "first")?;

    clock.set_clock(PAST_RENEWAL.as_secs())?;
    issue(&kubectl, &ca, "second")?;
    serves(&kubectl, &ca, "second")?;
    let restarts = kubectl.run("get pod web -o jsonpath={..restartCount}")?;
    ensure!(restarts.trim() == "0", "{restarts} restarts");
    Ok(())
}
