//! Tests the cluster's settings after a master is replaced, after a restore, and in a restored copy of the cluster. Needs root.

use std::time::Duration;

use anyhow::{Result, ensure};
use tests::{Machine, Network, binary, contains, eventually, run, token, xebec};

const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
const NODE: &str = r#"{"apiVersion": "v1", "kind": "Node", "metadata": {"name": "worker"},
    "status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.7"}]}}"#;

const WEBHOOK: &str = r#"{"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
    "metadata": {"name": "outside"}, "webhooks": [{"name": "outside.example.org", "clientConfig": {"url": "https://HOST:9443"},
    "sideEffects": "None", "admissionReviewVersions": ["v1"],
    "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["resourcequotas"]}]}]}"#;

fn webhook_fails(master: &mut Machine, cause: &str) -> Result<()> {
    let created = master.kubectl()?.run("create quota a --hard=pods=1");
    contains(&format!("{created:?}"), cause)
}

fn prepare(network: &Network, last: u8, name: &str, flags: &str) -> Result<Machine> {
    let flags = flags.split_whitespace().chain(["--disable-agent"]);
    Machine::prepare(binary()?, network.host(last)?, "server", name, &Vec::from_iter(flags.map(str::to_owned)))
}

fn start(master: &mut Machine) -> Result<()> {
    master.spawn()?;
    eventually("the master is ready", WAIT_TIMEOUT, || {
        xebec(&master.kubeconfig(), &["status", "--check=api"])?;
        let members = on(master, "member list")?;
        ensure!(!members.contains("learner") && !members.contains("<none>"), "{members}");
        Ok(())
    })
}

/// Runs `xebec` with `arguments` on the host of `master`, and returns its output with each run of whitespace collapsed to one space.
fn on(master: &Machine, arguments: &str) -> Result<String> {
    let mut command = master.host.command(binary()?);
    command.args(arguments.split_whitespace()).env_remove("KUBECONFIG");
    let printed = run(command.arg("--data-dir").arg(master.data_dir()), "")?.ok()?;
    Ok(Vec::from_iter(printed.split_whitespace()).join(" "))
}

fn shows(master: &Machine, words: &str) -> Result<()> {
    contains(&on(master, "cluster settings")?, words)
}

#[test]
fn neither_replacing_a_master_nor_a_restore_changes_a_cluster_setting() -> Result<()> {
    let (network, flags) = (Network::new()?, "--network-backend=vxlan --disable=local-storage");
    let mut first = prepare(&network, 11, "first", flags)?;
    start(&mut first)?;
    let snapshot = on(&first, "snapshot save")?;
    let secret = token(&first.kubeconfig(), &["create", "--role=server"])?;
    let join = format!("--join=https://{}:6443 --token={secret}", first.host.address);
    for (last, flags) in [(12, flags), (13, "--service-node-port-range=100-200")] {
        let mut second = prepare(&network, last, "second", &format!("{join} {flags}"))?;
        start(&mut second)?;
        shows(&second, "network-backend vxlan flags of first")?;
        shows(&second, "service-node-port-range 30000-32767 default")?;
        eventually("it is removed", WAIT_TIMEOUT, || on(&first, "member remove second"))?;
    }
    ensure!(first.kubectl()?.run("get storageclasses -o name")?.is_empty());

    let elsewhere = on(&first, "cluster settings --set api-vip=192.0.2.1");
    contains(&format!("{elsewhere:?}"), "could not hold it")?;
    on(&first, "cluster settings --set network-backend=routes")?;
    for loses_its_store in [false, true] {
        eventually("the master has the change", WAIT_TIMEOUT, || {
            contains(&std::fs::read_to_string(first.data_dir().join("server/cluster.json"))?, "routes")
        })?;
        first.kill()?;
        if loses_its_store {
            std::fs::remove_dir_all(first.data_dir().join("server/store"))?;
        }
        on(&first, &format!("cluster restore {snapshot} --replace"))?;
        start(&mut first)?;
        shows(&first, "network-backend routes")?;
        shows(&first, "--network-backend=vxlan of first has no effect")?;
    }
    Ok(())
}

#[test]
fn restored_cluster_copy_does_not_disturb_the_original_cluster_until_the_copy_is_promoted() -> Result<()> {
    let network = Network::new()?;
    let mut original = prepare(&network, 11, "original", "")?;
    let [a, b, c, _] = original.host.address.octets();
    let vip = format!("{a}.{b}.{c}.100");
    original.arguments.push(format!("--api-vip={vip}"));
    start(&mut original)?;
    original.kubectl()?.run_with("create --validate=false -f -", NODE)?;
    // Nothing listens at that port of the original, so a call that is made is refused.
    let webhook = WEBHOOK.replace("HOST", &original.host.address.to_string());
    original.kubectl()?.run_with("create --validate=false -f -", &webhook)?;
    let knows_node =
        |master: &mut Machine| anyhow::Ok(master.kubectl()?.run("get node worker -o wide")?.contains("192.0.2.7"));
    let snapshot = on(&original, "snapshot save")?;
    let secret = std::fs::read_to_string(original.data_dir().join("server/token"))?;

    let mut copy = prepare(&network, 12, "drill", &format!("--api-vip={vip}"))?;
    for is_second_test in [false, true] {
        if is_second_test {
            copy.kill()?;
        }
        contains(&on(&copy, &format!("cluster restore {snapshot} --test-copy --token {secret}"))?, "runs a test copy")?;
        start(&mut copy)?;
        shows(&copy, "api-vip <none> restore as a copy")?;
        ensure!(knows_node(&mut original)? && !knows_node(&mut copy)?);
        webhook_fails(&mut copy, "is a restored copy")?;
    }
    contains(&format!("{:?}", on(&copy, "cluster promote")), "still responds")?;

    let clone = prepare(&network, 13, "clone", "")?;
    original.kill()?;
    run(std::process::Command::new("cp").arg("-a").arg(original.data_dir().join("server")).arg(clone.data_dir()), "")?
        .ok()?;
    start(&mut original)?;
    contains(&format!("{:?}", on(&clone, "cluster reset")), "another process responds")?;

    original.kill()?;
    on(&copy, "cluster promote")?;
    webhook_fails(&mut copy, "connection refused")?;
    eventually("the copy has the address", WAIT_TIMEOUT, || {
        contains(&run(copy.host.command("ip").arg("address"), "")?.ok()?, &vip)
    })
}
