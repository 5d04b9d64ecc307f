//! Tests details of a node that programs rely on: file modes and paths in volumes, the kubelet's directory after Xebec has replaced a
//! kubelet, compressed image archives, and allocatable storage. Needs root.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use tests::{Cluster, contains, eventually, run};

const TIMEOUT: Duration = Duration::from_secs(120);
const OBJECTS: &str = r#"---
{apiVersion: v1, kind: ConfigMap, metadata: {name: app}, data: {key: text}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: twice}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: path, annotations: {pv.beta.kubernetes.io/gid: "3000"}}
spec: {storageClassName: path, accessModes: [ReadWriteOnce], capacity: {storage: 1Mi}, hostPath: {path: /var/log}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: path}
spec: {storageClassName: path, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: app}
spec:
  securityContext: {fsGroup: 2000}
  imagePullSecrets: [{name: missing}]
  containers:
  - name: good
    image: xebec-example:1
    command: [sleep, '3600']
    volumeMounts: [{name: config, mountPath: /config}, {name: empty, mountPath: /empty}, {name: kubelet, mountPath: /kubelet},
      {name: read, mountPath: /read}, {name: write, mountPath: /write}, {name: path, mountPath: /path}]
  - name: bad
    image: xebec-example:1
    env: [{name: TENANT, value: ""}]
    volumeMounts: [{name: data, mountPath: /data, subPathExpr: $(TENANT)}]
  volumes:
  - {name: config, configMap: {name: app, items: [{key: key, path: ./file}]}}
  - {name: empty, projected: {sources: [{}]}}
  - {name: kubelet, hostPath: {path: /var/lib/kubelet}}
  - {name: read, persistentVolumeClaim: {claimName: twice, readOnly: true}}
  - {name: write, persistentVolumeClaim: {claimName: twice}}
  - {name: path, persistentVolumeClaim: {claimName: path, readOnly: true}}
  - {name: data, ephemeral: {volumeClaimTemplate: {spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}}}}
"#;

#[test]
fn volume_permissions_kubelet_paths_and_image_imports_work_as_other_programs_expect() -> Result<()> {
    let cluster = Cluster::with_node()?;
    let kubectl = cluster.kubectl()?;
    let shows =
        |command: &str, expected: &str| eventually(command, TIMEOUT, || contains(&kubectl.run(command)?, expected));
    let allocatable = || kubectl.run("get node node-1 -o jsonpath={.status.allocatable.ephemeral-storage}");
    let before = allocatable()?;

    let script = "mkdir -p /var/lib/old/pods/old; touch /var/lib/old/cpu_manager_state; rm -f /var/lib/kubelet; \
        mv -T /var/lib/old /var/lib/kubelet || true; zstd -q example.tar; echo text >damaged.tgz; touch -d yesterday list.txt";
    let mut shell = Command::new("sh");
    shell.current_dir(cluster.data_dir().join("agent/images"));
    run(shell.args(["-ec", script]), "")?.ok()?;
    eventually("the node has caught up", TIMEOUT, || {
        ensure!(std::path::Path::new("/var/lib/kubelet").is_symlink());
        let record = cluster.data_dir().join("agent/containerd/root/xebec-imported.json");
        contains(&std::fs::read_to_string(record)?, "example.tar.zst")?;
        let health = kubectl.fail("get --raw /api/v1/nodes/node-1/proxy/healthz", "")?;
        contains(&health, "cannot import damaged.tgz")?;
        contains(&health, "list.txt is not imported")
    })?;

    eventually("the pod is created", TIMEOUT, || kubectl.run_with("apply -f -", OBJECTS))?;
    let stat = "exec app -c good -- stat -c %a:%g /config /config/file /empty";
    shows(stat, "2777:2000\n777:2000\n3777:2000")?;
    kubectl.run("exec app -c good -- touch /write/file")?;
    for volume in ["read", "path"] {
        let touch = format!("exec app -c good -- touch /{volume}/file");
        contains(&kubectl.fail(&touch, "")?, "Read-only file system")?;
    }
    shows("exec app -c good -- id -G", "3000")?;
    shows("exec app -c good -- ls /kubelet/device-plugins", "kubelet.sock")?;
    shows("get pod app -o jsonpath={..waiting.message}", "missing value for")?;
    eventually("the volume lowers the allocatable storage", TIMEOUT, || {
        ensure!(allocatable()? != before, "{before}");
        Ok(())
    })
}
