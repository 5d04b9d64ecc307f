//! Tests `xebec migrate`: the plan that it makes for a k3s machine, and the retirement of the k3s add-ons. The tests in `tests/migrate/`
//! migrate whole machines.

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;
use tests::{Cluster, binary, contains, ensure_root_in_sandbox, eventually, run};

const WAIT_TIMEOUT: Duration = Duration::from_secs(180);

/// The paths and contents of the files that simulate a k3s installation. `HERE` stands for a temporary directory. The file in `/run` does
/// not touch the host, because the test's sandbox has its own `/run`.
#[rustfmt::skip]
const K3S: [(&str, &str); 10] = [
    ("/run/systemd/system/k3s.service", "[Service]\nEnvironmentFile=-HERE/env\nExecStart=/usr/local/bin/k3s \\\n server \\\n\t'-c' 'HERE/config.yaml' \\\n\t'--kubelet-arg' 'max-pods=250' --node-name=last \\\n\n"),
    ("env", "K3S_DATA_DIR='HERE'\nHTTPS_PROXY=http://user:hunter2@proxy.example\n"),
    ("config.yaml", "node-name: first\ndisable: [traefik, local-storage, unwanted]\nprivate-registry: HERE/mirrors.yaml\netcd-s3-secret-key: hunter2\n"),
    ("config.yaml.d/more.yaml", "embedded-registry: true\nnonroot-devices: true\nkubelet-arg: [topology-manager-policy=restricted]\nflannel-backend: host-gw\n"),
    ("mirrors.yaml", "mirrors: {}"),
    ("agent/etc/kubelet.conf.d/50-own.conf", "systemReserved: {memory: 100Mi}"),
    ("agent/pod-manifests/kube-vip.yaml", ""),
    ("server/manifests/coredns.yaml", ""),
    ("server/manifests/unwanted.yaml", ""),
    ("server/manifests/own/shop.yaml", ""),
];

#[test]
fn migration_plan_has_every_setting_and_file_of_k3s_and_shows_no_secret() -> Result<()> {
    ensure_root_in_sandbox()?;
    let here = tempfile::tempdir()?;
    for (name, text) in K3S {
        let file = here.path().join(name);
        fs::create_dir_all(file.with_file_name(""))?;
        fs::write(file, text.replace("HERE", &here.path().to_string_lossy()))?;
    }
    let plan = |line: &str| {
        run(Command::new(binary()?).arg("migrate").args(line.split(' ')).args(["--", "--skip-checks"]), "")
    };
    let refused = plan("control-plane")?;
    ensure!(!refused.success);
    contains(&refused.stderr, "--skip-unsupported")?;
    let both = refused.stdout + &plan("node --skip-unsupported")?.ok()?;
    for part in [
        "node-name: last",
        "max-pods: 250",
        "system-reserved: memory=100Mi",
        "network-backend: routes",
        "disable: local-storage",
        "allowed-unsafe-sysctls: net.ipv4.ip_forward",
        "etcd-s3-secret-key: (hidden)",
        "embedded-registry: true",
        "nonroot-devices in",
        "topology-manager-policy: not supported",
        "-> /etc/xebec/server.env",
        "mirrors.yaml -> /etc/xebec/registries.yaml",
        "-> /var/lib/xebec/agent/pod-manifests/kube-vip.yaml",
        "-> /var/lib/xebec/server/manifests/own/shop.yaml",
        "run `xebec import`",
    ] {
        contains(&both, part)?;
    }
    ensure!(!["hunter2", "first\n", "coredns", "unwanted"].iter().any(|part| both.contains(part)), "{both}");
    ensure!(!fs::exists("/var/lib/xebec")?);
    Ok(())
}

#[test]
fn plan_for_an_agent_can_be_read_before_a_token_exists() -> Result<()> {
    ensure_root_in_sandbox()?;
    let old_master = Cluster::control_plane()?;
    fs::create_dir_all("/run/systemd/system")?;
    let unit =
        format!("[Service]\nExecStart=/usr/local/bin/k3s agent --server https://127.0.0.1:{}\n", old_master.port());
    fs::write("/run/systemd/system/k3s-agent.service", unit)?;
    let plan = run(Command::new(binary()?).args(["migrate", "node"]), "")?;
    contains(&plan.stdout, "pass --token")?;
    ensure!(!["master", "token"].iter().any(|check| plan.stderr.contains(check)), "{}", plan.stdout);
    Ok(())
}

#[test]
fn migrated_agent_does_not_start_before_the_reboot() -> Result<()> {
    ensure_root_in_sandbox()?;
    fs::write("/run/xebec-reboot-required", "")?;
    let started = run(Command::new(binary()?).args(["agent", "--server", "https://127.0.0.1:1"]), "")?;
    ensure!(!started.success);
    contains(&started.stderr, "reboot this machine")
}

const CLAIM: &str = "
apiVersion: v1
kind: Pod
metadata: {name: user}
spec:
  containers: [{name: main, image: 'xebec-example:1', volumeMounts: [{name: data, mountPath: /data}]}]
  volumes:
  - name: data
    ephemeral: {volumeClaimTemplate: {spec: {storageClassName: local-path, accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}}}
";
const CILIUM: &str = "
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: cilium, labels: {k8s-app: cilium}}
spec:
  selector: {matchLabels: {k8s-app: cilium}}
  template: {metadata: {labels: {k8s-app: cilium}}, spec: {nodeSelector: {a: b}, containers: [{name: main, image: none}]}}
";
const OLD_OBJECTS: &str = r#"
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Node, metadata: {name: old}}
- apiVersion: storage.k8s.io/v1
  kind: StorageClass
  metadata: {name: local-path, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
  provisioner: rancher.io/local-path
  reclaimPolicy: Retain
- apiVersion: v1
  kind: PersistentVolume
  metadata: {name: old, annotations: {pv.kubernetes.io/provisioned-by: rancher.io/local-path}}
  spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], hostPath: {path: /run/old}}
- apiVersion: v1
  kind: ConfigMap
  metadata: {name: coredns}
  data: {Corefile: ".:53 {\n  errors\n  forward . 192.0.2.53\n}\n", NodeHosts: "192.0.2.7 pi\n"}
- apiVersion: v1
  kind: ConfigMap
  metadata: {name: coredns-custom}
  data: {corp.server: "corp.example {\n  acl {\n    block\n  }\n}\n"}
- apiVersion: apps/v1
  kind: DaemonSet
  metadata: {name: svclb-web, labels: {svccontroller.k3s.cattle.io/svcname: web}}
  spec:
    selector: {matchLabels: {app: svclb}}
    template: {metadata: {labels: {app: svclb}}, spec: {nodeSelector: {a: b}, containers: [{name: main, image: none}]}}
- apiVersion: apiregistration.k8s.io/v1
  kind: APIService
  metadata: {name: v1beta1.metrics.k8s.io}
  spec: {group: metrics.k8s.io, version: v1beta1, groupPriorityMinimum: 100, versionPriority: 100, service: {name: metrics-server, namespace: kube-system}}
"#;

#[test]
fn claims_of_the_local_path_class_work_and_the_old_k3s_addons_can_be_retired() -> Result<()> {
    let cluster = Cluster::with_node()?;
    let kubectl = cluster.kubectl()?;
    let shows =
        |command: &str, part: &str| eventually(command, WAIT_TIMEOUT, || contains(&kubectl.run(command)?, part));
    shows("get serviceaccounts", "default")?;
    kubectl.fail("get storageclass local-path", "")?;
    kubectl.run_with("create -f -", CLAIM)?;
    shows("exec user -- df /data", "/data")?;

    kubectl.run("delete storageclass local-path")?;
    kubectl.run_with("apply -n kube-system -f -", OLD_OBJECTS)?;
    for name in ["coredns", "metrics-server", "local-path-provisioner"] {
        kubectl.run(&format!("create deployment -n kube-system {name} --image none --replicas 0"))?;
    }
    kubectl.run(&format!(
        "patch service -n kube-system kube-dns -p {}",
        json!({"spec": {"selector": {"app": "coredns"}}})
    ))?;
    let retire = |flags: &[&str]| {
        let mut command = Command::new(binary()?);
        command.current_dir(cluster.data_dir()).env("KUBECONFIG", cluster.kubeconfig());
        run(command.args(["migrate", "addons"]).args(flags), "")
    };
    contains(&retire(&["--apply"])?.stderr, "are not Ready: old")?;
    kubectl.run("delete node old")?;
    contains(&retire(&["--apply"])?.stderr, "all settings of coredns")?;
    let plan = retire(&["--skip-unsupported"])?.ok()?;
    contains(&plan, "`forward . 192.0.2.53`")?;
    contains(&plan, "corp.server, line 2: acl is not supported")?;
    let workloads = || kubectl.run("get deployments,daemonsets -n kube-system -o name");
    ensure!(workloads()?.lines().count() == 4);

    retire(&["--apply", "--skip-unsupported"])?.ok()?;
    ensure!(workloads()?.trim() == "deployment.apps/local-path-provisioner");
    shows("get storageclass local-path", "(default)   local.xebec.io   Retain")?;
    shows("exec user -- nslookup -type=a pi.", "192.0.2.7")?;
    shows("top nodes", "node-1")?;
    contains(&retire(&["--apply"])?.ok()?, "nothing to retire")?;
    kubectl.run(&format!("apply -f {}/retired-coredns.json", cluster.data_dir().display()))?;
    kubectl.run_with("create -f -", CILIUM)?;
    contains(&retire(&["--apply", "--skip-unsupported"])?.ok()?, "policies that cilium enforces")?;
    contains(&workloads()?, "coredns")
}
