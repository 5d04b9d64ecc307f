//! Tests `xebec import` from a real etcd whose keys are in k3s' layout, and the inputs that it rejects. `long::import` tests the import of
//! a whole upstream cluster.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use serde_json::json;
use tests::{Cluster, Curl, Etcdctl, Output, Program, StoreProcess, binary, contains, run};

const K3S: &str = "mkdir db tls; cd tls
    for ca in server-ca client-ca request-header-ca; do
        openssl ecparam -name prime256v1 -genkey -out $ca.key
        openssl req -x509 -key $ca.key -subj /CN=$ca -out $ca.crt
    done
    openssl genrsa -traditional -out service.key 2048
    openssl req -x509 -key service.key -subj /CN=admin/O=system:masters -CA client-ca.crt -CAkey client-ca.key -out admin.crt \
        -addext basicConstraints=CA:FALSE";

fn shell(folder: &Path, script: &str) -> Result<Output> {
    run(Command::new("sh").current_dir(folder).env("XEBEC", binary()?).args(["-ec", script]), "")
}

/// Starts an etcd with a few objects, and saves its snapshot as `db/saved`.
fn old_cluster() -> Result<(StoreProcess, Etcdctl)> {
    let etcd = StoreProcess::start(Program::Etcd35, &[])?;
    let etcdctl = Etcdctl::all(&etcd)?.remove(0);
    shell(etcd.directory(), K3S)?.ok()?;
    let meta = json!({"namespace": "kube-system", "name": "a", "uid": "old"});
    let spec = json!({"type": "NodePort", "clusterIP": "10.43.0.80", "ports": [{"port": 80, "nodePort": 30080}]});
    for (key, mut object) in [
        ("namespaces/kube-system", json!({"kind": "Namespace", "metadata": {"name": "kube-system"}})),
        ("secrets/kube-system/a", json!({"kind": "Secret", "metadata": meta, "data": {"k": "b3BlbiBzZXNhbWUh"}})),
        ("services/specs/kube-system/a", json!({"kind": "Service", "metadata": meta, "spec": spec})),
    ] {
        object["apiVersion"] = "v1".into();
        etcdctl.run(&format!("put /registry/{key}"), &object.to_string())?.ok()?;
    }
    etcdctl.ok(&format!("snapshot save {}/db/saved", etcd.directory().display()))?;
    Ok((etcd, etcdctl))
}

#[test]
fn imported_cluster_serves_the_old_objects_and_accepts_the_old_credentials() -> Result<()> {
    let (etcd, _) = old_cluster()?;
    let mut cluster = Cluster::control_plane()?;
    cluster.stop()?;
    let (old, data) = (etcd.directory(), cluster.data_dir().display().to_string());
    let import = format!("$XEBEC import db/saved --data-dir {data}");
    contains(&shell(old, &import)?.stderr, "holds a master already")?;
    let script = format!(
        "rm -r {data}/server; {import} --dry-run; test ! -e {data}/server; TZ=Asia/Tokyo {import}; ! grep -r b3BlbiBzZXNhbWUh {data}"
    );
    contains(&shell(old, &script)?.ok()?, "3 objects move")?;
    cluster.spawn()?;
    cluster.wait_ready()?;
    let url = format!("https://127.0.0.1:{}/api/v1/namespaces/kube-system/secrets/a", cluster.port());
    let files = ["--cacert", "tls/server-ca.crt", "--cert", "tls/admin.crt", "--key", "tls/service.key"];
    let secret = Curl::new(url).current_dir(old).args(files).ok()?;
    contains(&secret, "b3BlbiBzZXNhbWUh")?;
    contains(&secret, "\"old\"")?;
    contains(&cluster.kubectl()?.run("get --raw /version")?, "v1.36.")?;
    // The CronJobs of k3s ran in the zone of its machine, and the master has another one.
    let settings = format!("unset KUBECONFIG; $XEBEC cluster settings --data-dir {data}");
    contains(&shell(old, &settings)?.ok()?, "Asia/Tokyo")?;
    let taken = cluster.kubectl()?.fail("create service clusterip b --tcp 80 --clusterip 10.43.0.80", "")?;
    contains(&taken, "already allocated")
}

#[test]
fn an_imported_cluster_keeps_its_version_of_kubernetes() -> Result<()> {
    let (etcd, etcdctl) = old_cluster()?;
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "a"}, "status": {"nodeInfo": {"kubeletVersion": "v1.37.2+k3s1"}}});
    etcdctl.run("put /registry/minions/a", &node.to_string())?.ok()?;
    let mut cluster = Cluster::control_plane()?;
    cluster.stop()?;
    let (data, port) = (cluster.data_dir().display().to_string(), etcd.port());
    let script =
        format!("rm -r {data}/server; $XEBEC import --endpoints 127.0.0.1:{port} --pki-dir tls --data-dir {data}");
    shell(etcd.directory(), &script)?.ok()?;
    cluster.spawn()?;
    cluster.wait_ready()?;
    contains(&cluster.kubectl()?.run("get --raw /version")?, "v1.37.")
}

#[test]
fn rejected_import_names_its_cause_and_leaves_no_files() -> Result<()> {
    let (etcd, etcdctl) = old_cluster()?;
    let check = |before: &str, source: &str, expect: &str| {
        let output = shell(etcd.directory(), &format!("{before}\n$XEBEC import {source} --data-dir new"))?;
        ensure!(!output.success && !etcd.directory().join("new").exists(), "{expect}");
        contains(&output.stderr, expect)
    };
    for (make, expect) in [
        ("head -c 9000 db/saved", "cut off"),
        ("head -c -32 db/saved", "--skip-hash-check"),
        ("sed s/NodePort/NodeSort/ db/saved", "SHA-256"),
        ("gzip <db/saved", "unpack"),
        ("echo text", "neither"),
    ] {
        check(&format!("{make} >db/bad"), "db/bad", expect)?;
    }
    check("", "db/saved --etcd-prefix /other", "no Kubernetes cluster")?;
    check("", "db/saved --pki-dir db", "ca.crt is missing")?;
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "a"}, "status": {"nodeInfo": {"kubeletVersion": "v1.99.0"}}});
    let ca = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"namespace": "kube-system", "name": "kube-root-ca.crt"}});
    for (key, value, expect) in [
        ("secrets/a/b", "k8s:enc:kms:v2:vault:x", "KMS plugin \"vault\""),
        ("secrets/a/b", "k8s:enc:aescbc:v1:k:x", "--encryption-provider-config"),
        ("podgroups/a/b", "{}", "--skip-unsupported"),
        ("minions/a", &node.to_string(), "Kubernetes 1.99"),
        ("configmaps/kube-system/kube-root-ca.crt", &ca.to_string(), "another cluster's"),
    ] {
        etcdctl.run(&format!("put /registry/{key}"), value)?.ok()?;
        check("", &format!("--endpoints 127.0.0.1:{} --pki-dir tls", etcd.port()), expect)?;
        etcdctl.ok(&format!("del /registry/{key}"))?;
    }
    Ok(())
}
