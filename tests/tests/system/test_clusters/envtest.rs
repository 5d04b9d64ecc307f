//! Tests the binaries in the folder that `xebec envtest` creates, by starting them as controller-runtime's envtest does.

use std::fs;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use serde_json::json;
use tests::{Certificates, Curl, Kubectl, Process, contains, eventually, free_port, run};

use super::{Home, TIMEOUT, listeners, shows};

const OBJECTS: &str = "
{apiVersion: v1, kind: Namespace, metadata: {name: shop}}
---
{apiVersion: v1, kind: Pod, metadata: {name: new, namespace: shop}, spec: {containers: [{name: c, image: none}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: bound, namespace: shop}, spec: {nodeName: fake, containers: [{name: c, image: none}]}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data, namespace: shop},
 spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
---
{apiVersion: v1, kind: Secret, metadata: {name: owned, ownerReferences: [{apiVersion: v1, kind: Secret, name: gone, uid: gone}]}}
";

struct Environment {
    home: Home,
    assets: PathBuf,
    etcd: String,
    port: u16,
    kubectl: Kubectl,
}

impl Environment {
    fn new(flags: &str) -> Result<Self> {
        let (home, port) = (Home::new()?, free_port()?);
        let assets = run(&mut home.command("xebec", &format!("envtest {flags}")), "")?.ok()?.trim().into();
        Certificates::write(&home.path(""))?;
        fs::copy(home.path("server.crt"), home.path("apiserver.crt"))?;
        fs::copy(home.path("server.key"), home.path("apiserver.key"))?;
        fs::write(home.path("tokens"), "secret,admin,1,system:masters\n")?;
        let kubeconfig = json!({
            "clusters": [{"name": "c", "cluster": {"server": format!("https://127.0.0.1:{port}"), "certificate-authority": "ca.crt"}}],
            "users": [
                {"name": "admin", "user": {"token": "secret"}},
                {"name": "client", "user": {"client-certificate": "client.crt", "client-key": "client.key"}},
            ],
            "contexts": [{"name": "c", "context": {"cluster": "c", "user": "admin"}}], "current-context": "c",
        });
        fs::write(home.path("kubeconfig"), kubeconfig.to_string())?;
        let kubectl = Kubectl::new("kubectl", home.path("kubeconfig"));
        Ok(Self { home, assets, etcd: format!("127.0.0.1:{}", free_port()?), port, kubectl })
    }

    fn api_flags(&self, more: &str) -> String {
        format!(
            "--allow-privileged=true --authorization-mode=RBAC --bind-address=127.0.0.1 --cert-dir=. --client-ca-file=ca.crt \
             --disable-admission-plugins=ServiceAccount --etcd-servers=http://{} --secure-port={} --token-auth-file=tokens \
             --service-account-issuer=https://127.0.0.1/ --service-account-key-file=peer.crt --service-account-signing-key-file=peer.key \
             --service-cluster-ip-range=10.0.0.0/24 {more}",
            self.etcd, self.port
        )
    }

    /// Starts envtest's `etcd` and API server. If `parent` is not empty, it is a command such as `timeout 1h` under which each of them
    /// runs. It stands in for the test process that would normally be their parent.
    fn start(&self, parent: &str, api_flags: &str) -> Result<[Process; 2]> {
        let flags = format!(
            "--listen-client-urls=http://{} --listen-peer-urls=http://127.0.0.1:0 --data-dir=k8s_test_framework_1",
            self.etcd
        );
        let start = |name: &str, flags: &str, health: String| {
            let line = format!("{parent} {} {flags}", self.assets.join(name).display());
            let process =
                Process::start(&mut self.home.command("/usr/bin/env", &line), &self.home.path(format!("{name}.log")))?;
            eventually(name, TIMEOUT, || Curl::new(&health).insecure().ok())?;
            anyhow::Ok(process)
        };
        let etcd = start("etcd", &flags, format!("http://{}/health", self.etcd))?;
        Ok([
            start("kube-apiserver", &self.api_flags(api_flags), format!("https://127.0.0.1:{}/healthz", self.port))?,
            etcd,
        ])
    }
}

#[test]
fn envtest_runs_an_api_server_without_controllers_and_its_objects_survive_a_restart() -> Result<()> {
    let env = Environment::new("")?;
    // If Node replaced RBAC, the anonymous health check would fail.
    let more = "--feature-gates=Any=true --v 2 --authorization-mode=Node";
    let ([api, etcd], kubectl) = (env.start("", more)?, &env.kubectl);
    contains(&api.tail(), "--feature-gates has no effect")?;
    assert_eq!(listeners(api.pid())?, [format!("127.0.0.1:{}", env.port)]);
    assert_eq!(listeners(etcd.pid())?, [env.etcd.as_str()]);
    contains(&kubectl.fail("--user client get pods", "")?, r#"User "client" cannot list"#)?;
    kubectl.run_with("create -f -", &format!("---{OBJECTS}"))?;
    kubectl.run("delete namespace shop --wait=false")?;
    let list = "get pods,pvc,secrets -A -o yaml";
    let before = kubectl.run(list)?;
    for (flags, message) in [
        ("", "another API server uses this etcd"),
        ("--allow-privileged=false", "--allow-privileged=false is not supported"),
        ("--service-cluster-ip-range=none", "--service-cluster-ip-range"),
        ("--etcd-servers= --client-ca-file=tokens", "--client-ca-file: tokens is not usable"),
        ("--no-such-flag=1", "--no-such-flag"),
    ] {
        env.home.refuses(
            env.assets.join("kube-apiserver"),
            &env.api_flags(&format!("--secure-port=0 {flags}")),
            message,
        )?;
    }
    [api, etcd].into_iter().try_for_each(Process::stop)?;

    let processes = env.start("", "--authorization-mode=AlwaysAllow")?;
    assert_eq!(kubectl.run(&format!("--user client {list}"))?, before);
    ensure!(
        before.contains("owned") && !before.contains("PodScheduled") && !before.contains("storageClassName"),
        "{before}"
    );
    let upstreams = "service/kubernetes configmap/extension-apiserver-authentication \
                     configmap/kube-apiserver-legacy-service-account-token-tracking";
    shows(kubectl, "get sc,csidrivers,svc,sa,cm,leases,events -A -o name", upstreams)?;
    processes.into_iter().try_for_each(Process::stop)?;
    env.home.is_clean()
}

#[test]
fn envtest_runs_the_garbage_collector_if_enabled_and_exits_when_its_parent_is_killed() -> Result<()> {
    let env = Environment::new("--garbage-collection")?;
    let parents = env.start("timeout 1h", "")?;
    env.kubectl.run_with("create -f -", &format!("---{OBJECTS}"))?;
    env.kubectl.run("delete namespace shop --timeout=120s")?;
    shows(&env.kubectl, "get secrets,pods,pvc -A -o name", "")?;
    parents.into_iter().try_for_each(Process::kill)?;
    eventually("nothing is left", TIMEOUT, || env.home.is_clean())?;
    ensure!(!env.home.path("k8s_test_framework_1").exists() && env.home.path("apiserver.crt").exists());

    let denied = run(env.home.command("xebec", "envtest").env("HOME", "/"), "")?.stderr;
    ensure!(denied.contains("--dir chooses another folder") && !denied.contains("sudo"), "{denied}");
    fs::write(env.home.path("etcd"), "a real one")?;
    env.home.refuses("xebec", "envtest --dir .", "etcd exists and is not a link")
}
