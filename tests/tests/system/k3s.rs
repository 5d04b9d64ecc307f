//! Tests Xebec with command lines and configuration files like those in the k3s documentation. Each must either start a cluster, or fail
//! with an error that says what to change.

use std::os::unix::fs::MetadataExt;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{Kubectl, Process, binary, contains, eventually, free_port, kubectls, run, token, xebec};

const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// A temporary directory with test files, in which shell commands are run with `k3s` resolving to the Xebec binary.
struct Folder(tempfile::TempDir);

/// A test master that listens on the loopback address and runs no node agent.
struct Master {
    _process: Process,
    folder: Folder,
    port: u16,
    kubectl: Kubectl,
}

impl Folder {
    fn new(files: &[(&str, &str)]) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        std::os::unix::fs::symlink(binary()?, folder.path().join("k3s"))?;
        for (name, text) in files {
            let path = folder.path().join(name);
            std::fs::create_dir_all(path.parent().context("a parent")?)?;
            std::fs::write(path, text)?;
        }
        Ok(Self(folder))
    }

    fn shell(&self, line: &str) -> Command {
        let mut shell = Command::new("sh");
        shell.current_dir(&self.0).arg("-c").arg(format!("exec env PATH=.:\"$PATH\" {line}"));
        shell
    }

    fn start(self, line: &str) -> Result<Master> {
        let (port, peer_port) = (free_port()?, free_port()?);
        let line = format!(
            "{line} -d data --disable-agent --bind-address 127.0.0.1 --https-listen-port {port} --store-peer-port {peer_port} \
             --store-client-port 0 --kube-scheduler-arg secure-port=0 --kube-controller-manager-arg secure-port=0"
        );
        let mut process = Process::start(&mut self.shell(&line), &self.0.path().join("log"))?;
        let kubectl =
            Kubectl::new(kubectls().pop().context("no kubectl")?, self.0.path().join("data/server/admin.kubeconfig"));
        let ended = eventually("the master is ready", WAIT_TIMEOUT, || match process.ended()? {
            None => contains(&std::fs::read_to_string(self.0.path().join("log"))?, "server is ready").map(|()| None),
            ended => Ok(ended),
        })?;
        ensure!(ended.is_none(), "{line}: {}", process.tail());
        Ok(Master { _process: process, folder: self, port, kubectl })
    }
}

impl Master {
    fn has(&self, file: &str, parts: &[&str]) -> Result<()> {
        let path = self.folder.0.path().join(file);
        eventually(file, WAIT_TIMEOUT, || {
            parts.iter().try_for_each(|part| contains(&std::fs::read_to_string(&path)?, part))
        })
    }

    fn has_mode(&self, file: &str, mode: u32) -> Result<()> {
        let found = self.folder.0.path().join(file).metadata()?.mode() & 0o777;
        ensure!(found == mode, "{file} has the mode {found:o}");
        Ok(())
    }
}

#[test]
fn two_servers_start_from_k3s_flags_and_variables() -> Result<()> {
    let first = Folder::new(&[])?.start(
        "K3S_TOKEN=SECRET K3S_NODE_NAME=one k3s server --cluster-init --tls-san=cluster.example.org --disable traefik,servicelb \
         --write-kubeconfig-mode 644 -o kube/k3s.yaml --flannel-backend=wireguard-native --flannel-external-ip \
         --etcd-arg quota-backend-bytes=8589934592",
    )?;
    first.has(
        "log",
        &["the pre-shared token is weak", "--cluster-init has no effect", "--disable traefik has no effect"],
    )?;
    first.has_mode("kube/k3s.yaml", 0o644)?;
    first.has("kube/k3s.yaml", &["- name: default\n"])?;
    contains(&first.kubectl.run("get configmap xebec-config -n kube-system -o yaml")?, "network-backend: wireguard")?;
    contains(&first.kubectl.run("get --raw /metrics?component=store")?, "etcd_server_quota_backend_bytes 8589934592")?;

    let secret = token(first.kubectl.kubeconfig(), &["create", "--role=server"])?;
    let _second = Folder::new(&[("token", &secret)])?.start(&format!(
        "K3S_TOKEN_FILE=token K3S_NODE_NAME=second k3s server --server https://127.0.0.1:{} --disable=servicelb \
         --flannel-backend wireguard-native",
        first.port
    ))?;
    eventually("both are members", WAIT_TIMEOUT, || {
        contains(&xebec(first.kubectl.kubeconfig(), &["member", "list"])?, "second")
    })
}

#[test]
fn k3s_configuration_with_drop_in_files_starts_a_master() -> Result<()> {
    let files = [
        (
            "config.yaml",
            "write-kubeconfig-mode: \"0644\"\ntls-san:\n  - foo.local\nnode-label:\n  - foo=bar\ncluster-init: true\ndisable: traefik",
        ),
        ("config.yaml.d/10-cni.yaml", "flannel-backend: none\ndisable-network-policy: true\ntls-san: [replaced.local]"),
        ("config.yaml.d/20-site.yml", "write-kubeconfig-mode: 0640\ndisable+: [metrics-server]\ntls-san+: added.local"),
        ("config.yaml.d/30-old.yaml.bak", "docker: true"),
    ];
    let master = Folder::new(&files)?.start("K3S_CONFIG_FILE=config.yaml K3S_KUBECONFIG_OUTPUT=k3s.yaml k3s server")?;
    master.has(
        "log",
        &["cluster-init in config.yaml has no effect", "disable traefik in", "disable metrics-server in"],
    )?;
    master.has_mode("k3s.yaml", 0o640)?;
    for (name, is_valid) in [("foo", false), ("replaced", true), ("added", true)] {
        let output = master.kubectl.try_run(&format!("--tls-server-name={name}.local get --raw /version"), "")?;
        ensure!(output.success == is_valid, "{name}: {}", output.stderr);
    }
    Ok(())
}

const HARDENED: &str = "
protect-kernel-defaults: true
secrets-encryption: true
kube-apiserver-arg:
  - enable-admission-plugins=NodeRestriction,EventRateLimit
  - admission-control-config-file=psa.yaml
  - audit-log-path=audit.log
  - audit-log-maxage=30
  - service-account-extend-token-expiration=false
kube-controller-manager-arg: [terminated-pod-gc-threshold=10, bind-address=0.0.0.0]
kube-proxy-arg: metrics-bind-address=0.0.0.0
kubelet-arg: [streaming-connection-idle-timeout=5m]
";

const ADMISSION: &str = "
apiVersion: apiserver.config.k8s.io/v1
kind: AdmissionConfiguration
plugins:
- name: PodSecurity
  configuration:
    apiVersion: pod-security.admission.config.k8s.io/v1beta1
    kind: PodSecurityConfiguration
    defaults: {enforce: restricted, enforce-version: latest}
    exemptions: {usernames: [], namespaces: [kube-system]}
- name: EventRateLimit
  configuration:
    apiVersion: eventratelimit.admission.k8s.io/v1alpha1
    kind: Configuration
    limits: [{type: Namespace, qps: 50, burst: 100, cacheSize: 2000}]
";

#[test]
fn pod_security_and_audit_settings_of_a_hardened_k3s_configuration_take_effect() -> Result<()> {
    let master =
        Folder::new(&[("config.yaml", HARDENED), ("psa.yaml", ADMISSION)])?.start("k3s server -c config.yaml")?;
    eventually("Pod Security is enforced", WAIT_TIMEOUT, || {
        contains(&master.kubectl.fail("run a --image=a", "")?, "restricted:latest")
    })?;
    eventually("kube-system is exempt", WAIT_TIMEOUT, || master.kubectl.run("run a --image=a -n kube-system"))?;
    master.has("audit.log", &["pod-security.kubernetes.io/exempt"])?;
    master.has("log", &["secrets-encryption in config.yaml has no effect"])
}

#[test]
fn unsupported_k3s_setting_fails_with_advice_on_what_to_change() -> Result<()> {
    let folder = Folder::new(&[
        (
            "config.yaml",
            "disable-etcd: true\nkube-apiserver-arg: [feature-gates=WatchList=false]\nnode-ip: x\nkubelet-arg: [max-pods=x]",
        ),
        ("data/server/cred/passwd", ""),
    ])?;
    #[rustfmt::skip]
    let cases: [(&str, &[&str]); 8] = [
        ("k3s server --datastore-endpoint='mysql://a:s3cret@tcp(127.0.0.1:1)/k3s'", &["--datastore-endpoint: ", "`xebec import`"]),
        ("k3s server --cluster-reset --cluster-reset-restore-path=snapshot", &["`xebec cluster restore FILE --replace`"]),
        ("k3s server --cluster-init --disable-apiserver --disable-scheduler", &["--disable-apiserver: ", "--disable-scheduler: "]),
        ("k3s check server --vpn-auth=joinKey=s3cret", &["--network-backend wireguard"]),
        ("k3s server --config config.yaml", &["disable-etcd in config.yaml: ", "feature-gates in config.yaml: WatchList cannot", "node-ip (config.yaml): ", "kubelet-arg max-pods (config.yaml): "]),
        ("k3s server --https-listen-port 70000", &["--https-port was set by --https-listen-port"]),
        ("k3s etcd-snapshot save", &["use `xebec snapshot`"]),
        ("k3s server --disable-agent --bind-address 127.0.0.1", &["data is the data directory of k3s"]),
    ];
    for (line, parts) in cases {
        let output = run(&mut folder.shell(&format!("{line} --data-dir data")), "")?;
        ensure!(!output.success && !output.stderr.contains("s3cret"), "{line}: {}", output.stderr);
        parts.iter().try_for_each(|part| contains(&output.stderr, part)).context(line)?;
    }
    Ok(())
}
