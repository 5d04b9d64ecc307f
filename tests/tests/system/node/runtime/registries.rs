//! Tests image pulls from Debian's docker-registry, set up to require TLS and a password. They cover the registry as a mirror, credentials
//! from `config.json`, and credential providers.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use serde_json::json;
use tests::{Certificates, Cluster, Kubectl, Process, contains, eventually, free_port, run};

use super::{WAIT_TIMEOUT, create_pod, ctr, running, unpacked, until, write_script};

const PASSWORD: &str = "open-sesame";
/// The registry's htpasswd entry, with the bcrypt hash of the password.
const HTPASSWD: &str = "me:$2b$04$XfuOF1AoQMmIOWtA/jnoAeJE0ar0onciaBHKEFvgSDPsoU4wK6Hnm";
const EXAMPLE: &str = "docker.io/library/xebec-example:1";
const MISSING_SECRET: &str = "FailedToRetrieveImagePullSecret";
/// The manifests for the test's image credential provider `exchange`: the ServiceAccount whose token it receives, and the RBAC rules that
/// let nodes request tokens for its audience.
const ACCOUNT: &str = "
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: audience}
rules: [{apiGroups: [''], resources: [registry.example], verbs: [request-serviceaccounts-token-audience]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: audience}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: audience}
subjects: [{apiGroup: rbac.authorization.k8s.io, kind: Group, name: 'system:nodes'}]
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: puller, annotations: {example.com/role: reader, example.com/other: x}}
";

#[test]
fn images_are_pulled_through_a_registry_mirror_that_requires_a_password() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let (at, port) = (directory.path(), free_port()?);
    let flags = write_node_files(at, port)?;
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let _registry = start_registry(at, port)?;
    let cluster = Cluster::with_node_and(&flags)?;
    let kubectl = cluster.kubectl()?;
    move_example_to_registry(&cluster, at, port)?;

    for (name, image) in [
        ("rewritten", "rewritten.invalid/vendor/app:1"),
        ("unmatched", "rewritten.invalid/file:1"),
        ("prefixed", "registry.invalid/app:1"),
    ] {
        create_pod(&kubectl, name, image, json!({}))?;
        running(&kubectl, name)?;
    }
    let requests = std::fs::read_to_string(at.join("registry.log"))?;
    contains(&requests, "GET /v2/proxy/app/blobs/sha256:")?;
    contains(&ctr(&cluster, "snapshots --snapshotter native list")?, "Active")?;

    // Under this name registries.yaml has no password for it.
    for name in ["file", "provider", "closed"] {
        let image = format!("localhost:{port}/{name}:1");
        let spec = json!({"imagePullSecrets": [{"name": "missing"}]});
        create_pod(&kubectl, name, &image, spec)?;
    }
    running(&kubectl, "file")?;
    running(&kubectl, "provider")?;
    let events = || kubectl.run("events --for pod/closed");
    until("the pull is refused", events, |events| {
        events.contains("Failed to pull image") && events.contains(MISSING_SECRET)
    })?;
    let events = kubectl.run("events --for pod/file")?;
    let has_failed = events.contains("Failed to pull image");
    ensure!(has_failed || !events.contains(MISSING_SECRET), "{events}");
    only_the_service_account_uses_its_image(&kubectl, at, port)?;

    let search = "find . -type f -perm -o=r ! -path '*/snapshots/*' ! -path '*/rootfs/*' -exec grep -l $0 {} +; \
        grep -l $0 server.log agent/containerd/containerd.log";
    let mut grep = Command::new("sh");
    grep.args(["-c", search, PASSWORD]).current_dir(cluster.data_dir());
    let found = run(&mut grep, "")?.stdout;
    ensure!(found.is_empty(), "the password is in {found}");
    Ok(())
}

fn only_the_service_account_uses_its_image(kubectl: &Kubectl, at: &Path, port: u16) -> Result<()> {
    kubectl.run_with("apply -f -", ACCOUNT)?;
    let image = format!("localhost:{port}/account:1");
    let puller = json!({"serviceAccountName": "puller"});
    create_pod(kubectl, "first", &image, puller.clone())?;
    running(kubectl, "first")?;
    let request = std::fs::read_to_string(at.join("request.json"))?;
    let request: serde_json::Value = serde_json::from_str(&request)?;
    let annotations = &request["serviceAccountAnnotations"];
    ensure!(*annotations == json!({"example.com/role": "reader"}), "{annotations}");
    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview",
        "spec": {"token": request["serviceAccountToken"], "audiences": ["registry.example"]}});
    let user = kubectl.run_with("create -f - -o jsonpath={.status.user.username}", &review.to_string())?;
    contains(&user, "system:serviceaccount:default:puller")?;
    for (name, spec, event) in
        [("second", puller, "already present on machine"), ("stranger", json!({}), "Failed to pull image")]
    {
        create_pod(kubectl, name, &image, spec)?;
        let events = || kubectl.run(&format!("events --for pod/{name}"));
        until(event, events, |events| events.contains(event))?;
    }
    Ok(())
}

fn start_registry(at: &Path, port: u16) -> Result<Process> {
    std::fs::write(at.join("htpasswd"), HTPASSWD)?;
    let config = json!({
        "version": "0.1",
        "storage": {"filesystem": {"rootdirectory": at.join("storage")}},
        "http": {"addr": format!("127.0.0.1:{port}"), "tls": {"certificate": at.join("server.crt"), "key": at.join("server.key")}},
        "auth": {"htpasswd": {"realm": "test", "path": at.join("htpasswd")}},
    });
    std::fs::write(at.join("registry.yaml"), config.to_string())?;
    let mut command = Command::new(unpacked("docker-registry")?);
    command.arg("serve").arg(at.join("registry.yaml"));
    Process::start(&mut command, &at.join("registry.log"))
}

/// Writes the node's registry configuration files, and returns the flags that name them.
fn write_node_files(at: &Path, port: u16) -> Result<Vec<String>> {
    let ca = Certificates::write(at)?.path("ca.crt");
    let registries = format!(
        r#"
mirrors:
  registry.invalid:
    endpoint: ["https://127.0.0.1:{port}"]
    rewrite: {{"^(.*)": "proxy/$1"}}
  rewritten.invalid:
    endpoint: ["https://127.0.0.1:{port}"]
    rewrite: {{"^vendor/(.*)": "proxy/$1"}}
  # containerd would speak plain HTTP to loopback.
  "localhost:{port}":
    endpoint: ["https://localhost:{port}"]
configs:
  "127.0.0.1:{port}":
    auth: {{username: me, password: {PASSWORD}}}
    tls: {{ca_file: {ca}}}
  "*":
    tls: {{ca_file: {ca}}}
"#
    );
    std::fs::write(at.join("registries.yaml"), registries)?;
    let version = "credentialprovider.kubelet.k8s.io/v1";
    let providers = json!({"apiVersion": "kubelet.config.k8s.io/v1", "kind": "CredentialProviderConfig", "providers": [
        {"name": "plugin", "apiVersion": version, "matchImages": [format!("localhost:{port}/provider")], "defaultCacheDuration": "1h"},
        {"name": "exchange", "apiVersion": version, "matchImages": [format!("localhost:{port}/account")], "defaultCacheDuration": "1h",
            "tokenAttributes": {"serviceAccountTokenAudience": "registry.example", "cacheType": "ServiceAccount",
                "requireServiceAccount": true, "requiredServiceAccountAnnotationKeys": ["example.com/role"]}}]});
    std::fs::write(at.join("providers.yaml"), providers.to_string())?;
    let response = json!({"apiVersion": version, "kind": "CredentialProviderResponse", "cacheKeyType": "Image",
        "auth": {format!("localhost:{port}"): {"username": "me", "password": PASSWORD}}});
    write_script(&at.join("plugin"), &format!("echo '{response}'"))?;
    let exchange = format!("cat >{}/request.json; echo '{response}'", at.display());
    write_script(&at.join("exchange"), &exchange)?;
    let at = at.display();
    Ok(vec![
        format!("--private-registry={at}/registries.yaml"),
        format!("--image-credential-provider-config={at}/providers.yaml"),
        format!("--image-credential-provider-bin-dir={at}"),
        "--snapshotter=native".into(),
    ])
}

/// Pushes the example image to the test registry, removes it from the node, and writes the node's `config.json` for that registry.
fn move_example_to_registry(cluster: &Cluster, at: &Path, port: u16) -> Result<()> {
    let agent = cluster.data_dir().join("agent");
    let record = || Ok(std::fs::read_to_string(agent.join("containerd/root/xebec-imported.json"))?);
    until("the example is imported", record, |record| record.contains(EXAMPLE))?;
    std::fs::remove_file(agent.join("images/example.tar"))?;
    // Without this file ctr speaks plain HTTP to loopback.
    let hosts = at.join(format!("hosts/127.0.0.1:{port}"));
    std::fs::create_dir_all(&hosts)?;
    let (url, ca) = (format!("https://127.0.0.1:{port}"), at.join("ca.crt"));
    let text = format!("server = \"{url}\"\n[host.\"{url}\"]\nca = \"{}\"", ca.display());
    std::fs::write(hosts.join("hosts.toml"), text)?;
    let mut flags = format!("--user me:{PASSWORD} --hosts-dir {}/hosts", at.display());
    // Otherwise ctr 2 leaves the push to containerd.
    if ctr(cluster, "images push --help")?.contains("--local") {
        flags += " --local";
    }
    for repository in ["proxy/app", "file", "provider", "account", "closed"] {
        let push = format!("images push {flags} 127.0.0.1:{port}/{repository}:1 {EXAMPLE}");
        eventually("the image is pushed", WAIT_TIMEOUT, || ctr(cluster, &push))?;
    }
    let remove = || {
        let images = ctr(cluster, "images list")?;
        let rows = images.lines().skip(1).map(|row| Vec::from_iter(row.split_whitespace()));
        let rows: Vec<_> = rows.filter(|row| row.len() > 2).collect();
        let pause = rows.iter().find(|row| row[0].contains("pause")).map(|row| row[2]);
        let names: Vec<_> = rows.iter().filter(|row| Some(row[2]) != pause).map(|row| row[0]).collect();
        if names.is_empty() {
            Ok("none".into())
        } else {
            ctr(cluster, &format!("images remove --sync {}", names.join(" ")))
        }
    };
    until("only the pause image is left", remove, |left| left == "none")?;
    let config = json!({"auths": {format!("localhost:{port}/file"): {"username": "me", "password": PASSWORD}}});
    let path = agent.join("kubelet/config.json");
    std::fs::create_dir_all(agent.join("kubelet"))?;
    std::fs::write(&path, config.to_string())?;
    Ok(std::fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o600))?)
}
