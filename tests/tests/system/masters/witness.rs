//! Tests a cluster of two masters and a witness on loopback: who may join, which data the witness receives, and what happens when each of
//! the three is lost.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::free_port;
use tests::{Cluster, Process, binary, contains, eventually, run, token, xebec};

/// The timeout for one step on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
/// A marker text that the test searches for in the witness's data. No part of it occurs elsewhere in the object that holds it, so the
/// datastore's compression leaves it intact.
const PLAIN: &str = "Zx5Qj0Wk7Yv2Xh9Jq4Bz6Vw1";
/// "confidential" in base64.
const SECRET: &str = "Y29uZmlkZW50aWFs";

struct Witness {
    directory: tempfile::TempDir,
    port: u16,
}

impl Witness {
    fn new() -> Result<Self> {
        Ok(Self { directory: tempfile::tempdir()?, port: free_port()? })
    }

    fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join("witness").join(name)
    }

    fn start(&self, flags: &[String]) -> Result<Process> {
        self.start_as(&["witness"], flags)
    }

    fn start_as(&self, role: &[&str], flags: &[String]) -> Result<Process> {
        let mut command = Command::new(binary()?);
        command.args(role).args(["--node-name=router", "--advertise-address=127.0.0.1"]);
        command.arg(format!("--store-peer-port={}", self.port));
        command.arg("--data-dir").arg(self.directory.path());
        Process::start(command.args(flags), &self.directory.path().join("log"))
    }

    fn becomes_healthy(&self) -> Result<()> {
        eventually("the witness is healthy", WAIT_TIMEOUT, || {
            let mut status = Command::new(binary()?);
            status.args(["status", "--data-dir"]).arg(self.directory.path());
            contains(&run(status.env_remove("KUBECONFIG"), "")?.stdout, "Witness: healthy")
        })
    }

    fn holds(&self, text: &str) -> Result<bool> {
        let mut grep = Command::new("grep");
        Ok(run(grep.args(["-rqF", "-e", text]).arg(self.directory.path()), "")?.success)
    }
}

fn join_flags(master: &Cluster, role: &str) -> Result<Vec<String>> {
    let token =
        eventually("a token is made", WAIT_TIMEOUT, || token(&master.kubeconfig(), &["create", "--role", role]))?;
    Ok(vec![format!("--join=https://127.0.0.1:{}", master.port()), format!("--token={}", token.trim())])
}

fn master(name: &str, mut flags: Vec<String>) -> Result<Cluster> {
    flags.extend([format!("--node-name={name}"), format!("--store-peer-port={}", free_port()?)]);
    Cluster::control_plane_and(&Vec::from_iter(flags.iter().map(String::as_str)))
}

fn fails_with(mut process: Process, cause: &str) -> Result<()> {
    let status = eventually(cause, WAIT_TIMEOUT, || process.ended()?.context("it runs"))?;
    ensure!(!status.success());
    contains(&process.tail(), cause)
}

fn write(master: &Cluster, kind: &str, name: &str, value: &str) -> Result<()> {
    let object =
        serde_json::json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, "data": {"key": value}});
    eventually("a write is accepted", WAIT_TIMEOUT, || {
        master.kubectl()?.run_with("apply --validate=false -f -", &object.to_string()).map(drop)
    })
}

/// Waits until the output of `xebec status` contains these consecutive words.
fn status_shows(master: &Cluster, words: &str) -> Result<()> {
    eventually(words, WAIT_TIMEOUT, || {
        let mut status = Command::new(binary()?);
        let shown = run(status.args(["status", "--kubeconfig"]).arg(master.kubeconfig()), "")?.stdout;
        contains(&Vec::from_iter(shown.split_whitespace()).join(" "), words)
    })
}

#[test]
fn two_masters_and_a_witness_survive_the_loss_of_any_one() -> Result<()> {
    let mut first = master("first", Vec::new())?;
    let mut second = master("second", join_flags(&first, "server")?)?;
    let (witness, join) = (Witness::new()?, join_flags(&first, "witness")?);
    let process = witness.start(&join)?;
    witness.becomes_healthy()?;
    status_shows(&first, "router witness")?;
    status_shows(&first, "one master may fail")?;
    others_are_refused(&first, &join)?;

    // Only the witness can pass these writes on.
    second.kill()?;
    write(&first, "Secret", "missed", SECRET)?;
    write(&first, "ConfigMap", "missed", PLAIN)?;
    first.kill()?;
    second.spawn()?;
    status_shows(&second, "second leader")?;
    eventually("the Secret is there", WAIT_TIMEOUT, || {
        contains(&second.kubectl()?.run("get secret missed -o yaml")?, SECRET)
    })?;
    first.spawn()?;
    first.wait_ready()?;

    process.kill()?;
    has_no_secrets(&witness, &first)?;
    write(&first, "ConfigMap", "without-witness", "")?;
    status_shows(&first, "witness router: does not respond")?;
    status_shows(&first, "no master may fail now")?;
    let rejection = xebec(&first.kubeconfig(), &["member", "remove", "second"]).expect_err("the witness is down");
    contains(&format!("{rejection:#}"), "would be left have no healthy majority")?;
    xebec(&first.kubeconfig(), &["certificate", "rotate-ca"])?;
    eventually("the rotation ends without the witness", WAIT_TIMEOUT, || {
        xebec(&first.kubeconfig(), &["certificate", "rotate-ca", "--finish"])
    })?;
    fails_with(witness.start(&["--node-name=other".to_owned()])?, "--node-name: this witness has joined as router")?;
    let process = renews_its_certificate(&witness)?;

    contains(&xebec(&first.kubeconfig(), &["member", "remove", "router"])?, "Witness router was removed")?;
    fails_with(process, "permanently removed")?;
    write(&first, "ConfigMap", "after-removal", "")
}

#[test]
fn a_cluster_is_recovered_from_its_witness_and_the_token() -> Result<()> {
    let mut first = master("first", Vec::new())?;
    let witness = Witness::new()?;
    let process = witness.start(&join_flags(&first, "witness")?)?;
    witness.becomes_healthy()?;
    write(&first, "Secret", "last", SECRET)?;
    first.kill()?;
    let server = first.data_dir().join("server");
    let token = fs::read_to_string(server.join("token"))?;
    fs::remove_dir_all(server)?;

    let mut restore = Command::new(binary()?);
    restore.args(["cluster", "restore", "--replace", "--token", token.trim()]);
    restore.arg(witness.file("")).arg("--data-dir").arg(first.data_dir());
    contains(&run(&mut restore, "")?.stderr, "stop its witness or master first")?;
    process.kill()?;
    contains(&run(&mut restore, "")?.ok()?, "A witness is left out")?;
    first.spawn()?;
    first.wait_ready()?;
    contains(&first.kubectl()?.run("get secret last -o yaml")?, SECRET)
}

fn others_are_refused(master: &Cluster, join: &[String]) -> Result<()> {
    let other = Witness::new()?;
    fails_with(other.start(&[])?, "needs --join")?;
    fails_with(other.start(join)?, "there is a witness")?;
    // A master's token must not be left on such a machine.
    for role in ["agent", "server"] {
        fails_with(other.start(&join_flags(master, role)?)?, "not for witnesses")?;
    }
    fails_with(other.start_as(&["server", "--disable-agent"], join)?, "not for masters")
}

fn has_no_secrets(witness: &Witness, master: &Cluster) -> Result<()> {
    ensure!(witness.holds(PLAIN)?, "the search finds nothing");
    let mut secrets = vec![SECRET.to_owned(), "confidential".to_owned()];
    for file in [
        "token",
        "encryption.key",
        "tls/ca.key",
        "tls/sa.key",
        "tls/front-proxy-ca.key",
        "tls/etcd/peer-ca.key",
        "tls/etcd/server-ca.key",
    ] {
        let text = fs::read_to_string(master.data_dir().join("server").join(file))?;
        let line = text.lines().find(|line| !line.starts_with(['-', '#'])).context(file)?;
        // The end of a key's first line is the first that is random.
        secrets.push(line[line.len() - 16..].to_owned());
    }
    for secret in secrets {
        let hex = Vec::from_iter(secret.bytes().map(|byte| format!("{byte:02x}"))).concat();
        ensure!(!witness.holds(&secret)? && !witness.holds(&hex)?, "it has {secret}");
    }
    Ok(())
}

/// Checks that the witness renews its certificate without a token. A second start shows that the masters accept the new certificate.
fn renews_its_certificate(witness: &Witness) -> Result<Process> {
    let before = fs::read(witness.file("peer.pem"))?;
    let process = witness.start(&[])?;
    eventually("the certificate is renewed", WAIT_TIMEOUT, || {
        ensure!(fs::read(witness.file("peer.pem"))? != before);
        Ok(())
    })?;
    process.stop()?;
    let process = witness.start(&[])?;
    witness.becomes_healthy().map(|()| process)
}
