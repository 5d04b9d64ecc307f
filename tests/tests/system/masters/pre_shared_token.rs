//! Tests clusters whose join token is chosen by the operator before the first start. The machines can then start in any order, and the
//! token also decrypts snapshots. Needs root.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{Machine, Network, Output, binary, contains, eventually, ready_nodes, run, token, xebec};

/// How long the test waits for one operation. It is long enough for a heavily loaded machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const TOKEN: &str = "a \"long\" token: with $igns & spaces";
const AGENT_TOKEN: &str = "weak";

fn logs(machine: &Machine, text: &str) -> Result<()> {
    eventually("the line is logged", WAIT_TIMEOUT, || {
        contains(&std::fs::read_to_string(machine.data_dir().join("log"))?, text)
    })
}

fn start(network: &Network, number: u8, role: &str, flags: &[&str], token: &str) -> Result<Machine> {
    let (host, name) = (network.host(number)?, format!("{role}-{number}"));
    let advertise = format!("--advertise-address={}", host.address);
    let mut machine = Machine::prepare(binary()?, host, role, &name, &[])?;
    if role != "agent" {
        // The role, the data directory and the name.
        machine.arguments.truncate(3);
        machine.arguments.push(advertise);
        std::fs::remove_dir_all(machine.data_dir().join("agent"))?;
    }
    machine.arguments.extend((role == "server").then(|| "--disable-agent".to_owned()));
    machine.arguments.extend(flags.iter().map(ToString::to_string));
    machine.arguments.push(format!("--token={token}"));
    machine.spawn()?;
    Ok(machine)
}

fn is_rejected(mut machine: Machine, reason: &str) -> Result<()> {
    let mut process = machine.process.take().context("not running")?;
    let status = eventually("it exits", WAIT_TIMEOUT, || process.ended()?.context("it runs"))?;
    ensure!(!status.success());
    contains(&process.tail(), reason)
}

fn restore(snapshot: &Path, into: &Path, token: &str) -> Result<Output> {
    let mut command = Command::new(binary()?);
    command.args(["cluster", "restore", "--test-copy"]).arg(snapshot).arg("--data-dir").arg(into);
    run(command.env("XEBEC_TOKEN", token), "")
}

fn a_check_creates_no_token(network: &Network, first: &mut Machine, join: &str, server: &str) -> Result<()> {
    let (host, kubectl) = (network.host(17)?, first.kubectl()?);
    let secrets = || kubectl.run("get secrets --namespace kube-system -o name");
    let before = secrets()?;
    for (role, master, name, token, expected) in [
        ("agent", server, "new", AGENT_TOKEN, "ok       cluster"),
        ("agent", server, "agent-13", TOKEN, "another machine"),
        ("server", join, "first", TOKEN, "refuse this master"),
        ("server", join, "new", AGENT_TOKEN, "ERROR    token"),
        ("witness", join, "new", TOKEN, "refuse this witness"),
    ] {
        let mut command = host.command(binary()?);
        command.args(["check", role, master, "--data-dir=absent"]);
        command.args(["--node-name", name, "--token", token]);
        contains(&run(&mut command, "")?.stdout, expected)?;
    }
    ensure!(secrets()? == before, "a check created a Secret");
    Ok(())
}

#[test]
#[ignore = "slow"]
fn machines_with_a_pre_shared_token_can_start_before_the_first_master() -> Result<()> {
    let network = Network::new()?;
    let host = network.host(10)?;
    let [join, server] = ["join", "server"].map(|flag| format!("--{flag}=https://{}:6443", host.address));
    let early = [
        start(&network, 11, "server", &[&join], TOKEN)?,
        start(&network, 12, "witness", &[&join], TOKEN)?,
        start(&network, 13, "agent", &[&server], AGENT_TOKEN)?,
    ];
    early.iter().try_for_each(|machine| logs(machine, "refused"))?;
    let flags = [
        format!("--advertise-address={}", host.address),
        format!("--token={TOKEN}"),
        format!("--agent-token={AGENT_TOKEN}"),
        "--anonymous-auth=false".into(),
        "--disable-agent".into(),
    ];
    let mut first = Machine::start(host, "server", "first", &flags)?;
    ready_nodes(&first.kubectl()?, 1)?;
    logs(&early[0], "xebec server is ready")?;
    logs(&early[1], "xebec witness is ready")?;
    logs(&first, "--agent-token: the pre-shared token is weak")?;
    contains(&xebec(&first.kubeconfig(), &["member", "list"])?, "server-11")?;
    decrypts_snapshots(&first)?;
    a_check_creates_no_token(&network, &mut first, &join, &server)?;

    let wrong = "not the cluster's pre-shared token";
    is_rejected(start(&network, 14, "server", &[&join], AGENT_TOKEN)?, wrong)?;
    token(&early[0].kubeconfig(), &["rotate", "--new-token=another"])?;
    is_rejected(start(&network, 15, "agent", &[&server], TOKEN)?, wrong)?;
    logs(&start(&network, 16, "agent", &[&server], "another")?, "joined the cluster")?;

    token(&first.kubeconfig(), &["rotate", "--disable"])?;
    first.upgrade(binary()?)?;
    logs(&first, "--token has no effect")?;
    is_rejected(start(&network, 17, "server", &[&join], TOKEN)?, "has no pre-shared token")
}

fn decrypts_snapshots(master: &Machine) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let (snapshot, restored) = (folder.path().join("snapshot"), folder.path().join("restored"));
    let mut save = master.host.command(binary()?);
    let saved = run(save.args(["snapshot", "save"]).arg(&snapshot).arg("--data-dir").arg(master.data_dir()), "")?;
    ensure!(saved.success, "{}", saved.stderr);
    contains(&restore(&snapshot, &restored, AGENT_TOKEN)?.stderr, "cannot decrypt the cluster keys")?;
    contains(&restore(&snapshot, &restored, TOKEN)?.stdout, "The snapshot is restored")?;
    let key = |data_dir: &Path| std::fs::read(data_dir.join("server/tls/ca.key"));
    ensure!(key(&restored)? == key(master.data_dir())?);
    Ok(())
}
