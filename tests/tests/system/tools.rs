//! Tests that the `xebec` commands still work when parts of the cluster are broken, and that all commands use the same rule to find the
//! cluster. Needs root.

mod completion;
mod failover;
mod failures;
mod kubeconfig;
mod quorum;
mod report;
mod round_robin;

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use tests::{Cluster, Output, binary, contains, run, token};

/// Every `xebec` command that queries the API and exits by itself. Each comes with a text that its output contains if it has reached the
/// cluster.
const COMMANDS: [(&str, &str); 9] = [
    ("status", "API: ready"),
    ("token create", "K10"),
    ("token list", "default-node-token"),
    ("member list", "leader"),
    ("certificate status", "service-account key"),
    ("secrets-encrypt status", "SECRETS"),
    ("explain-connection other/a other/b --port 80", "pod other/a not found"),
    ("upgrade --rollback --dry-run --skip absent", "the cluster has no machine"),
    ("report -", "leader"),
];

/// A temporary directory that simulates a user's machine. It is the home directory for `xebec` commands, and holds the files that they see
/// in `/etc/xebec`.
struct Workstation(tempfile::TempDir);

impl Workstation {
    fn new() -> Result<Self> {
        let root = tempfile::tempdir()?;
        fs::create_dir_all(root.path().join("etc/xebec/server.yaml.d"))?;
        fs::create_dir(root.path().join(".kube"))?;
        Ok(Self(root))
    }

    fn write(&self, file: &str, text: impl AsRef<[u8]>) -> Result<()> {
        Ok(fs::write(self.0.path().join(file), text)?)
    }

    fn with_master(data_dir: &Path) -> Result<Self> {
        let station = Self::new()?;
        station.write("etc/xebec/server.yaml", format!("data-dir: {}", data_dir.display()))?;
        Ok(station)
    }

    /// Runs `xebec` with `arguments`, which are interpreted as part of a shell command line.
    fn run(&self, arguments: &str) -> Result<Output> {
        // The overlay only provides the mount point, which the host need not have.
        let mount = "cd && mount -t overlay overlay -o lowerdir=etc:/etc /etc && mount --bind etc/xebec /etc/xebec";
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", &format!("{mount} && \"$0\" {arguments}")]).arg(binary()?);
        run(command.env("HOME", self.0.path()).env_remove("KUBECONFIG").env_remove("KUBECACHEDIR"), "")
    }

    fn says(&self, arguments: &str, expected: &str) -> Result<String> {
        let printed = self.run(&format!("{arguments} 2>&1"))?.stdout;
        for rust in ["Some(", "ApiError", "ServiceError", "panicked"] {
            ensure!(!printed.contains(rust), "xebec {arguments}: {printed}");
        }
        contains(&printed, expected).map_err(|error| error.context(format!("xebec {arguments}")))?;
        Ok(printed)
    }

    fn reaches_the_cluster(&self, flags: &str) -> Result<()> {
        COMMANDS.iter().try_for_each(|(command, expected)| self.says(&format!("{command} {flags}"), expected).map(drop))
    }
}

#[test]
fn every_command_finds_its_kubeconfig_by_the_same_rule() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let (master, laptop) = (Workstation::with_master(cluster.data_dir())?, Workstation::new()?);
    master.reaches_the_cluster("")?;
    master.run("status --check api")?.ok()?;
    laptop.says("status", "name a cluster with --kubeconfig")?;

    let kubectl = cluster.kubectl()?;
    let mut config: serde_json::Value = serde_json::from_str(&kubectl.run("config view --raw -o json")?)?;
    laptop.write(".kube/config", config.to_string())?;
    laptop.reaches_the_cluster("")?;
    laptop.says("token list --data-dir absent", "no cluster here")?;
    config["contexts"][0]["name"] = "edge".into();
    laptop.write(".kube/config", config.to_string())?;
    laptop.says("status", "--context takes one of: edge")?;
    laptop.reaches_the_cluster("--context edge")?;

    kubectl.run("create serviceaccount tenant")?;
    kubectl.run("create rolebinding tenant --clusterrole=edit --serviceaccount=default:tenant")?;
    config["users"][0]["user"] = serde_json::json!({"token": kubectl.run("create token tenant")?.trim()});
    laptop.write(".kube/config", config.to_string())?;
    contains(&laptop.run("status --context edge")?.ok()?, "You may not see the masters")?;
    COMMANDS[1..]
        .iter()
        .try_for_each(|(command, _)| laptop.says(&format!("{command} --context edge"), "forbidden").map(drop))
}

#[test]
fn usage_mistakes_get_a_helpful_message() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let station = Workstation::with_master(cluster.data_dir())?;
    station.write("indented.yaml", "etcd-s3-secret-key: hunter2\n  token: hunter2\n")?;
    let good = token(&cluster.kubeconfig(), &["create"])?.trim().to_owned();
    let joining = format!("https://127.0.0.1:{} --token {good}", cluster.port());
    for (arguments, expected) in [
        ("server --config indented.yaml", "line 2"),
        ("status --kubeconfig indented.yaml", "not a valid kubeconfig"),
        ("check agent --server https://127.0.0.1", "6443"),
        (&format!("check agent --server {joining}"), "ok       token"),
        (&format!("check witness --join {joining}"), "another role"),
        (&format!("check agent --server {}00000000", &joining[..joining.len() - 8]), "ERROR    token"),
        ("version", env!("CARGO_PKG_VERSION")),
        ("-h", "Diagnose:"),
        ("install server -h", "These are the common flags"),
        ("store -h", "These are the common flags"),
        ("server --help", "--oidc-issuer-url"),
    ] {
        let printed = station.says(arguments, expected)?;
        ensure!(!printed.contains("hunter2"), "{printed}");
    }
    let closed = station.run("status | true")?;
    ensure!(closed.stderr.is_empty(), "{closed:?}");
    contains(&station.run("status >/dev/full")?.stderr, "error: failed printing")?;
    contains(&cluster.kubectl()?.run("get --raw /metrics")?, "xebec_panics_total 0")
}
