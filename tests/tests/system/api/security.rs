//! Tests of the security defaults: encryption at rest, the audit log, file modes, and who may see and do what. They use a control plane
//! without a node, and unauthenticated clients. Nodes are represented only by clients with node certificates.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use kube::Client;
use kube::config::Kubeconfig;
use rcgen::{CertificateParams, DnType, KeyPair};
use serde_json::{Value, json};
use tests::{Cluster, binary, contains, eventually, eventually_async, run};

/// The timeout for any step of these tests on a machine with two busy cores.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// A text that the test stores in a Secret, and that must not appear anywhere on disk. A second text, `CONTROL`, must appear there, which
/// proves that the search works. The datastore compresses repeated text, so the two have nothing in common with each other or with the rest
/// of an object.
const MARKER: &str = "Qz7Xk2Jw9Vb4Hy6Zq1Wj8Kx3";
const CONTROL: &str = "Zx5Qj0Wk7Yv2Xh9Jq4Bz6Vw1";

/// Runs the `xebec` binary with `arguments` and the cluster's kubeconfig, and returns its output.
fn xebec(cluster: &Cluster, arguments: &[&str]) -> Result<String> {
    let mut command = Command::new(binary()?);
    let kubeconfig = format!("--kubeconfig={}", cluster.kubeconfig().display());
    run(command.args(arguments).arg(kubeconfig), "")?.ok()
}

/// Whether any file below `directory` holds the text.
fn found_below(directory: &Path, text: &str) -> Result<bool> {
    let mut command = Command::new("grep");
    command.args(["-rqaF", text]).arg(directory);
    Ok(run(&mut command, "")?.success)
}

#[test]
fn secrets_are_encrypted_on_the_disk_and_their_key_can_be_changed() -> Result<()> {
    let mut cluster = Cluster::control_plane()?;
    let kubectl = cluster.kubectl()?;
    kubectl.run(&format!("create secret generic s --from-literal=k={MARKER}"))?;
    kubectl.run(&format!("create configmap c --from-literal=k={CONTROL}"))?;
    let encoded = STANDARD.encode(MARKER);
    let server = cluster.data_dir().join("server");
    ensure!(found_below(&server, CONTROL)?, "the search finds nothing");
    ensure!(!found_below(&server, MARKER)?, "the secret is stored in plaintext");
    ensure!(!found_below(&server, &encoded)?, "the secret is stored in plaintext");

    let status = xebec(&cluster, &["secrets-encrypt", "status"])?;
    contains(&status, "key1  Active")?;
    let rotated = xebec(&cluster, &["secrets-encrypt", "rotate-keys"])?;
    contains(&rotated, "key2  Active")?;
    contains(&rotated, "key1  History  0")?;
    cluster.kill()?;
    cluster.spawn()?;
    cluster.wait_ready()?;
    let read = kubectl.run("get secret s -o jsonpath={.data.k}")?;
    ensure!(read == encoded, "{read}");
    modes(&server)?;
    audit(&kubectl, &server)
}

/// Checks that the directories and every key are accessible only to their owner.
fn modes(server: &Path) -> Result<()> {
    let mode = |path: &Path| -> Result<u32> { Ok(std::fs::metadata(path)?.permissions().mode() & 0o777) };
    let mut folders = vec![server.to_owned()];
    let mut secret: Vec<PathBuf> = Vec::new();
    for folder in [server.to_owned(), server.join("tls")] {
        for entry in std::fs::read_dir(folder)? {
            let path = entry?.path();
            match path.extension().and_then(|e| e.to_str()) {
                _ if path.is_dir() => folders.push(path),
                Some("crt" | "pub") => {}
                _ => secret.push(path),
            }
        }
    }
    for folder in folders {
        ensure!(mode(&folder)? == 0o700, "{}", folder.display());
    }
    for name in ["encryption.key", "audit.log", "admin.kubeconfig", "tls/ca.key", "tls/sa.key"] {
        ensure!(secret.contains(&server.join(name)), "{name} is not there");
    }
    for file in secret {
        ensure!(mode(&file)? == 0o600, "{}", file.display());
    }
    Ok(())
}

/// Checks that the audit log records writes and reads of Secrets with their user, and never their contents.
fn audit(kubectl: &tests::Kubectl, server: &Path) -> Result<()> {
    let event = |verb: &str, resource: &str| {
        eventually("the audit log has the event", WAIT_TIMEOUT, || {
            let text = std::fs::read_to_string(server.join("audit.log"))?;
            let mut events = text.lines().map(serde_json::from_str::<Value>);
            let wanted = |e: &Value| e["verb"] == verb && e["objectRef"]["resource"] == resource;
            let found = events.find(|e| e.as_ref().is_ok_and(wanted));
            Ok(found.context("not yet")??)
        })
    };
    let created = event("create", "configmaps")?;
    ensure!(created["user"]["username"] == "kubernetes-admin", "{created}");
    ensure!(created["objectRef"]["name"] == "c", "{created}");
    ensure!(created["responseStatus"]["code"] == 201, "{created}");
    ensure!(created["sourceIPs"] == json!(["127.0.0.1"]), "{created}");
    let read = event("get", "secrets")?;
    ensure!(read["objectRef"]["name"] == "s", "{read}");
    event("create", "secrets")?;
    kubectl.run("get configmap c")?;
    let text = std::fs::read_to_string(server.join("audit.log"))?;
    ensure!(!text.contains("requestObject"), "bodies are recorded");
    ensure!(!text.contains("/configmaps/c\""), "plain reads are recorded");
    Ok(())
}

/// Returns a client with the credentials in `user`, a kubeconfig user entry, which may have none.
async fn client(cluster: &Cluster, user: Value) -> Result<Client> {
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let ca = std::fs::read(cluster.data_dir().join("server/tls/ca.crt"))?;
    let server = format!("https://127.0.0.1:{}", cluster.port());
    let text = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "c",
        "clusters": [{"name": "c", "cluster": {"server": server, "certificate-authority-data": STANDARD.encode(ca)}}],
        "users": [{"name": "c", "user": user}],
        "contexts": [{"name": "c", "context": {"cluster": "c", "user": "c"}}],
    });
    let kubeconfig = Kubeconfig::from_yaml(&text.to_string())?;
    let config = kube::Config::from_custom_kubeconfig(kubeconfig, &Default::default()).await?;
    Ok(Client::try_from(config)?)
}

/// Sends one request, and returns the body, or the code and the message if it is rejected.
async fn ask(client: &Client, method: &str, path: &str, body: Value) -> Result<String, (u16, String)> {
    let kind = match method {
        "PATCH" => "application/merge-patch+json",
        _ => "application/json",
    };
    let body = match body {
        Value::Null => Vec::new(),
        body => body.to_string().into_bytes(),
    };
    let request =
        http::Request::builder().method(method).uri(path).header("content-type", kind).body(body).expect("a request");
    match client.request_text(request).await {
        Ok(text) => Ok(text),
        Err(kube::Error::Api(status)) => Err((status.code, status.message.clone())),
        Err(error) => Err((0, error.to_string())),
    }
}

/// Sends a request that must be rejected.
///
/// # Errors
///
/// Fails unless the request is rejected with exactly the status `code` and the message `expect`.
async fn refused(client: &Client, method: &str, path: &str, body: Value, code: u16, expect: &str) -> Result<()> {
    let response = ask(client, method, path, body).await;
    let expect = Err((code, expect.to_owned()));
    ensure!(response == expect, "{method} {path}: {response:?}, expected {expect:?}");
    Ok(())
}

async fn allowed(client: &Client, method: &str, path: &str, body: Value) -> Result<Value> {
    let response = ask(client, method, path, body).await;
    let text = response.map_err(|why| anyhow::anyhow!("{method} {path}: {why:?}"))?;
    Ok(serde_json::from_str(&text).unwrap_or(Value::String(text)))
}

#[tokio::test]
async fn anonymous_users_can_read_only_public_paths_and_the_signed_cluster_info_config_map() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let stranger = client(&cluster, json!({})).await?;
    for path in ["/healthz", "/livez", "/readyz", "/version"] {
        allowed(&stranger, "GET", path, Value::Null).await?;
    }
    for path in ["/", "/api", "/apis", "/metrics", "/openapi/v2", "/xebec/secrets-encryption", "/openid/v1/jwks"] {
        let expect = format!("forbidden: User \"system:anonymous\" cannot get path \"{path}\"");
        refused(&stranger, "GET", path, Value::Null, 403, &expect).await?;
    }
    let maps = "/api/v1/namespaces/kube-public/configmaps";
    refused(
        &stranger, "GET", maps, Value::Null, 403,
        "configmaps is forbidden: User \"system:anonymous\" cannot list resource \"configmaps\" in API group \"\" in the \
         namespace \"kube-public\"",
    )
    .await?;
    discovery(&cluster, &stranger, &format!("{maps}/cluster-info")).await?;
    let wrong = client(&cluster, json!({"token": "abcdef.0123456789abcdef"})).await?;
    refused(&wrong, "GET", "/version", Value::Null, 401, "Unauthorized").await
}

/// Performs kubeadm's token-based discovery with a new join token. It checks that the kubeconfig in the ConfigMap `cluster-info` has a JWS
/// signature for the token's id, and that this signature was made with the token's secret.
async fn discovery(cluster: &Cluster, stranger: &Client, path: &str) -> Result<()> {
    let token = xebec(cluster, &["token", "create"])?;
    let (_, bootstrap) = token.trim().split_once("::").context("a token")?;
    let (id, secret) = bootstrap.split_once('.').context("a token")?;
    let (kubeconfig, signature) = eventually_async("cluster-info is signed", WAIT_TIMEOUT, || async {
        let map = allowed(stranger, "GET", path, Value::Null).await?;
        let text = |key: &str| map["data"][key].as_str().map(str::to_owned);
        let signature = text(&format!("jws-kubeconfig-{id}")).context("not yet")?;
        Ok((text("kubeconfig").context("a kubeconfig")?, signature))
    })
    .await?;
    let (header, tag) = signature.split_once("..").context("a detached signature")?;
    let decoded: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(header)?)?;
    ensure!(decoded == json!({"alg": "HS256", "kid": id}), "{decoded}");
    let signed = format!("{header}.{}", URL_SAFE_NO_PAD.encode(&kubeconfig));
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    hmac::verify(&key, signed.as_bytes(), &URL_SAFE_NO_PAD.decode(tag)?)
        .map_err(|_| anyhow::anyhow!("the signature is not the token's"))?;
    contains(&kubeconfig, &format!("server: https://127.0.0.1:{}", cluster.port()))?;

    let short = xebec(cluster, &["token", "create", "--ttl=1s"])?;
    let (_, bootstrap) = short.trim().split_once("::").context("a token")?;
    let short = client(cluster, json!({"token": bootstrap})).await?;
    let id = bootstrap.split('.').next().context("a token")?;
    eventually_async("the expired token is deleted, and its signature", WAIT_TIMEOUT, || async {
        let listed = xebec(cluster, &["token", "list"])?;
        ensure!(!listed.contains(id), "{listed}");
        let map = allowed(stranger, "GET", path, Value::Null).await?;
        ensure!(map["data"].get(format!("jws-kubeconfig-{id}")).is_none(), "{map}");
        Ok(())
    })
    .await?;
    refused(&short, "GET", "/version", Value::Null, 401, "Unauthorized").await
}

/// Returns a certificate signing request in PEM for the identity `system:node:NODE`, where `NODE` is `node`.
fn request_for(node: &str, key: &KeyPair) -> Result<String> {
    let mut params = CertificateParams::default();
    params.distinguished_name.remove(DnType::CommonName);
    params.distinguished_name.push(DnType::OrganizationName, "system:nodes");
    params.distinguished_name.push(DnType::CommonName, format!("system:node:{node}"));
    Ok(params.serialize_request(key)?.pem()?)
}

fn signing_request(name: &str, pem: &str) -> Value {
    json!({
        "apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest", "metadata": {"name": name},
        "spec": {"request": STANDARD.encode(pem), "signerName": "kubernetes.io/kube-apiserver-client-kubelet",
            "usages": ["digital signature", "client auth"]},
    })
}

const REQUESTS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";

/// Joins a node by a bootstrap token, and returns its client and the certificate request that it made.
async fn node(cluster: &Cluster, admin: &Client, name: &str) -> Result<(Client, String)> {
    let token = xebec(cluster, &["token", "create"])?;
    let (_, bootstrap) = token.trim().split_once("::").context("a token")?;
    let joining = client(cluster, json!({"token": bootstrap})).await?;
    let key = KeyPair::generate()?;
    let pem = request_for(name, &key)?;
    allowed(&joining, "POST", REQUESTS, signing_request(name, &pem)).await?;
    let path = format!("{REQUESTS}/{name}");
    let certificate = eventually_async("the node's certificate is signed", WAIT_TIMEOUT, || async {
        let request = allowed(admin, "GET", &path, Value::Null).await?;
        let certificate = request["status"]["certificate"].as_str();
        Ok(certificate.context("not yet")?.to_owned())
    })
    .await?;
    let user = json!({"client-certificate-data": certificate, "client-key-data": STANDARD.encode(key.serialize_pem())});
    Ok((client(cluster, user).await?, pem))
}

fn pod(name: &str, node: &str, secret: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
        "spec": {"nodeName": node, "automountServiceAccountToken": false,
            "containers": [{"name": "c", "image": "x", "envFrom": [{"secretRef": {"name": secret}}]}]},
    })
}

#[tokio::test]
async fn node_certificate_grants_access_only_to_that_nodes_own_objects() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let admin = cluster.client().await?;
    let (a, request_of_a) = node(&cluster, &admin, "node-a").await?;
    let (b, _) = node(&cluster, &admin, "node-b").await?;
    for (client, name) in [(&a, "node-a"), (&b, "node-b")] {
        let object = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}});
        allowed(client, "POST", "/api/v1/nodes", object).await?;
    }
    let space = "/api/v1/namespaces/default";
    for name in ["of-a", "of-b"] {
        let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}});
        allowed(&admin, "POST", &format!("{space}/secrets"), secret).await?;
    }
    let pods = format!("{space}/pods");
    eventually_async("the namespace has its account", WAIT_TIMEOUT, || async {
        allowed(&admin, "POST", &pods, pod("pod-a", "node-a", "of-a")).await
    })
    .await?;
    allowed(&admin, "POST", &pods, pod("pod-b", "node-b", "of-b")).await?;

    others_objects(&a, space).await?;
    others_names(&b, &request_of_a).await?;
    // Without its pod, and without its Node object, a node has no access to what the pod needed.
    let now = json!({"gracePeriodSeconds": 0});
    let own = format!("{pods}/pod-a/eviction");
    allowed(&a, "POST", &own, eviction("pod-a")).await?;
    allowed(&admin, "DELETE", "/api/v1/nodes/node-a", Value::Null).await?;
    allowed(&admin, "DELETE", &format!("{pods}/pod-a"), now).await?;
    // Permissions are decided from what the server has seen, which may be a moment behind.
    let secret = format!("{space}/secrets/of-a");
    let expect = "secrets \"of-a\" is forbidden: User \"system:node:node-a\" cannot get resource \"secrets\" in API group \"\" \
                  in the namespace \"default\": no relationship found between node 'node-a' and this object";
    eventually_async("the node has no way to the Secret", WAIT_TIMEOUT, || async {
        refused(&a, "GET", &secret, Value::Null, 403, expect).await
    })
    .await
}

fn eviction(pod: &str) -> Value {
    json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod, "namespace": "default"}})
}

/// Checks that node `a` is denied the objects of node `b`.
async fn others_objects(a: &Client, space: &str) -> Result<()> {
    allowed(a, "GET", &format!("{space}/secrets/of-a"), Value::Null).await?;
    allowed(a, "GET", &format!("{space}/pods/pod-a"), Value::Null).await?;
    let user = "User \"system:node:node-a\" cannot";
    let inside = "in API group \"\" in the namespace \"default\"";
    let stranger = "no relationship found between node 'node-a' and this object";
    let status = json!({"status": {"message": "mine"}});
    let cases: [(&str, String, Value, String); 9] = [
        ("GET", format!("{space}/secrets/of-b"), Value::Null,
         format!("secrets \"of-b\" is forbidden: {user} get resource \"secrets\" {inside}: {stranger}")),
        ("GET", "/api/v1/secrets".into(), Value::Null,
         format!("secrets is forbidden: {user} list resource \"secrets\" in API group \"\" at the cluster scope: can only read namespaced object of this type")),
        ("GET", format!("{space}/secrets"), Value::Null,
         format!("secrets is forbidden: {user} list resource \"secrets\" {inside}: No Object name found")),
        ("GET", format!("{space}/pods/pod-b"), Value::Null,
         format!("pods \"pod-b\" is forbidden: {user} get resource \"pods\" {inside}: {stranger}")),
        ("DELETE", format!("{space}/pods/pod-b"), Value::Null,
         "pods \"pod-b\" is forbidden: node \"node-a\" can only delete pods with spec.nodeName set to itself".into()),
        ("PATCH", format!("{space}/pods/pod-b/status"), status.clone(),
         "pods \"pod-b\" is forbidden: node \"node-a\" can only update pod status for pods with spec.nodeName set to itself".into()),
        ("POST", format!("{space}/pods"), pod("mine", "node-a", "of-b"),
         "pods \"mine\" is forbidden: pod does not have \"kubernetes.io/config.mirror\" annotation, node \"node-a\" can only create mirror pods".into()),
        ("PATCH", "/api/v1/nodes/node-b/status".into(), status,
         "nodes \"node-b\" is forbidden: node \"node-a\" is not allowed to modify node \"node-b\"".into()),
        ("POST", format!("{space}/pods/pod-b/eviction"), eviction("pod-b"),
         "pods \"pod-b\" is forbidden: node node-a can only evict pods with spec.nodeName set to itself".into()),
    ];
    for (method, path, body, expect) in cases {
        refused(a, method, &path, body, 403, &expect).await?;
    }
    let taints = json!({"spec": {"taints": []}, "metadata": {"labels": {"node-restriction.kubernetes.io/x": "y"}}});
    refused(
        a,
        "PATCH",
        "/api/v1/nodes/node-a",
        taints,
        403,
        "nodes \"node-a\" is forbidden: node \"node-a\" is not allowed to modify taints",
    )
    .await
}

/// Checks that node `b` gets no certificate for the name of node `a`, either with a key of its own or with the very request that node `a`
/// made.
async fn others_names(b: &Client, request_of_a: &str) -> Result<()> {
    let forged = request_for("node-a", &KeyPair::generate()?)?;
    for (name, pem) in [("forged", forged.as_str()), ("replayed", request_of_a)] {
        let expect = format!(
            "certificatesigningrequests.certificates.k8s.io \"{name}\" is forbidden: can only create a node CSR with CN=system:node:node-b"
        );
        refused(b, "POST", REQUESTS, signing_request(name, pem), 403, &expect).await?;
    }
    Ok(())
}

/// Creates a claim with its volume, the volume's attachment to `node`, and a pod on that node that uses the claim.
async fn volume_of(admin: &Client, space: &str, name: &str, node: &str) -> Result<()> {
    let size = json!({"storage": "1Gi"});
    let volume = json!({
        "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name},
        "spec": {"capacity": size, "accessModes": ["ReadWriteOnce"], "storageClassName": "none",
            "claimRef": {"namespace": "default", "name": name}, "csi": {"driver": "d", "volumeHandle": name}},
    });
    allowed(admin, "POST", "/api/v1/persistentvolumes", volume).await?;
    let claim = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name},
        "spec": {"resources": {"requests": size}, "accessModes": ["ReadWriteOnce"], "storageClassName": "none", "volumeName": name},
    });
    allowed(admin, "POST", &format!("{space}/persistentvolumeclaims"), claim).await?;
    let attachment = json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "VolumeAttachment", "metadata": {"name": name},
        "spec": {"attacher": "nobody", "nodeName": node, "source": {"persistentVolumeName": name}},
    });
    allowed(admin, "POST", ATTACHMENTS, attachment).await?;
    let mut pod = pod(name, node, "none");
    pod["spec"]["volumes"] = json!([{"name": "v", "persistentVolumeClaim": {"claimName": name}}]);
    let pods = format!("{space}/pods");
    eventually_async("the namespace has its account", WAIT_TIMEOUT, || async {
        allowed(admin, "POST", &pods, pod.clone()).await
    })
    .await?;
    Ok(())
}

const ATTACHMENTS: &str = "/apis/storage.k8s.io/v1/volumeattachments";
const CSI_NODES: &str = "/apis/storage.k8s.io/v1/csinodes";

fn csi_node(name: &str) -> Value {
    let drivers = json!({"drivers": []});
    json!({"apiVersion": "storage.k8s.io/v1", "kind": "CSINode", "metadata": {"name": name}, "spec": drivers})
}

#[tokio::test]
async fn node_can_access_only_the_volumes_of_its_own_pods() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let admin = cluster.client().await?;
    let space = "/api/v1/namespaces/default";
    let (a, _) = node(&cluster, &admin, "node-a").await?;
    for (name, node) in [("of-a", "node-a"), ("of-b", "node-b")] {
        let object = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": node}});
        allowed(&admin, "POST", "/api/v1/nodes", object).await?;
        volume_of(&admin, space, name, node).await?;
    }
    let claims = format!("{space}/persistentvolumeclaims");
    let (nothing, grown) = (Value::Null, json!({"status": {"capacity": {"storage": "2Gi"}}}));
    let own = [
        ("GET", format!("{claims}/of-a"), nothing.clone()),
        ("PATCH", format!("{claims}/of-a/status"), grown.clone()),
        ("GET", "/api/v1/persistentvolumes/of-a".into(), nothing.clone()),
        ("GET", format!("{ATTACHMENTS}/of-a"), nothing.clone()),
        ("POST", CSI_NODES.into(), csi_node("node-a")),
        ("DELETE", format!("{CSI_NODES}/node-a"), nothing.clone()),
    ];
    for (method, path, body) in own {
        allowed(&a, method, &path, body).await?;
    }
    allowed(&admin, "POST", CSI_NODES, csi_node("node-b")).await?;
    let user = "User \"system:node:node-a\" cannot";
    let claim = "resource \"persistentvolumeclaims\"";
    let inside = "in API group \"\" in the namespace \"default\"";
    let outside = "in API group \"storage.k8s.io\" at the cluster scope";
    let stranger = "no relationship found between node 'node-a' and this object";
    let only_own = "can only access CSINode with the same name as the requesting node";
    let cases = [
        ("GET", format!("{claims}/of-b"), nothing.clone(),
         format!("persistentvolumeclaims \"of-b\" is forbidden: {user} get {claim} {inside}: {stranger}")),
        ("GET", claims.clone(), nothing.clone(),
         format!("persistentvolumeclaims is forbidden: {user} list {claim} {inside}: can only get individual resources of this type")),
        ("PATCH", format!("{claims}/of-a"), json!({"metadata": {"labels": {"a": "b"}}}),
         format!("persistentvolumeclaims \"of-a\" is forbidden: {user} patch {claim} {inside}: can only get individual resources of this type")),
        ("PATCH", format!("{claims}/of-b/status"), grown,
         format!("persistentvolumeclaims \"of-b\" is forbidden: {user} patch resource \"persistentvolumeclaims/status\" {inside}: {stranger}")),
        ("PATCH", format!("{claims}/of-a/status"), json!({"metadata": {"labels": {"a": "b"}}}),
         "persistentvolumeclaims \"of-a\" is forbidden: node \"node-a\" is not allowed to update fields other than status.quantity and status.conditions".into()),
        ("GET", "/api/v1/persistentvolumes/of-b".into(), nothing.clone(),
         format!("persistentvolumes \"of-b\" is forbidden: {user} get resource \"persistentvolumes\" in API group \"\" at the cluster scope: {stranger}")),
        ("GET", format!("{ATTACHMENTS}/of-b"), nothing.clone(),
         format!("volumeattachments.storage.k8s.io \"of-b\" is forbidden: {user} get resource \"volumeattachments\" {outside}: {stranger}")),
        ("DELETE", format!("{CSI_NODES}/node-b"), nothing,
         format!("csinodes.storage.k8s.io \"node-b\" is forbidden: {user} delete resource \"csinodes\" {outside}: {only_own}")),
        ("POST", CSI_NODES.into(), csi_node("node-b"),
         format!("csinodes.storage.k8s.io \"node-b\" is forbidden: {only_own}")),
    ];
    for (method, path, body, expect) in cases {
        refused(&a, method, &path, body, 403, &expect).await?;
    }
    Ok(())
}
