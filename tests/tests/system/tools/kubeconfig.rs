//! Tests that `xebec kubeconfig` writes files that the real kubectl accepts.

use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use tests::{Cluster, binary, contains, eventually, run, xebec};

#[test]
fn xebec_kubeconfig_command_grants_a_new_user_a_role_and_merges_clusters_into_one_file() -> Result<()> {
    let (cluster, folder) = (Cluster::control_plane()?, tempfile::tempdir()?);
    let (admin, kubectl) = (cluster.kubeconfig(), cluster.kubectl()?);
    let with = |file: &Path, command: &str| kubectl.run(&format!("--kubeconfig {} {command}", file.display()));
    let make = |flags: &str| xebec(&admin, &Vec::from_iter(["kubeconfig"].into_iter().chain(flags.split(' '))));

    let jane = folder.path().join("jane");
    for _ in 0..2 {
        std::fs::write(&jane, make("--user jane@example.com --role view -n default --expires 1d")?)?;
    }
    eventually("the role applies", Duration::from_secs(60), || with(&jane, "get configmaps"))?;
    contains(&with(&jane, "auth whoami")?, "jane@example.com")?;
    for forbidden in ["create configmap a", "get configmaps -n kube-system"] {
        ensure!(with(&jane, forbidden).is_err(), "{forbidden}");
    }
    contains(&format!("{:?}", make("--user joe --role veiw")), "not found")?;

    // No certificate has this address.
    let server = kubectl.run("config view -o jsonpath={.clusters[0].cluster.server}")?;
    let port = server.rsplit(':').next().unwrap_or_default();
    let forwarder = format!("nc 127.0.0.1 {port}");
    let mut forward = Command::new("busybox");
    forward.args(["nc", "-ll", "-p", "7443", "-e", "busybox"]).args(forwarder.split(' '));
    let _forward = tests::Process::start(&mut forward, &folder.path().join("log"))?;
    eventually("the forwarder listens", Duration::from_secs(60), || Ok(TcpStream::connect("127.0.0.9:7443")?))?;
    let merge = format!("--merge={}", jane.display());
    make(&format!("{merge} --name edge --server https://127.0.0.9:7443"))?;
    contains(&with(&jane, "--context edge auth whoami")?, "kubernetes-admin")?;
    contains(&with(&jane, "config current-context")?, "jane@example.com@xebec-")?;

    let mut into_own = Command::new(binary()?);
    into_own.args(["kubeconfig", &format!("--merge={}", admin.display())]);
    contains(&run(into_own.env("KUBECONFIG", &admin), "")?.stderr, "a master's own file")
}
