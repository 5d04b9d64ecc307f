//! Tests masters whose clocks and addresses change, and what their health checks report.

use std::os::unix::fs::symlink;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rand::distr::{Alphanumeric, SampleString};
use tests::{
    CLOCK_OFFSET, Cluster, Curl, Host, Machine, Network, Output, Preload, Process, binary, built, contains,
    crash_count, eventually, ready_nodes, run, token, xebec,
};

const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
const DAY_SECONDS: i64 = 86_400;

/// Runs `xebec status` on the machine itself.
fn status(machine: &Machine) -> Result<Output> {
    let mut command = machine.host.command(binary()?);
    let command = command.env_remove("KUBECONFIG").arg("status");
    run(command.arg("--data-dir").arg(machine.data_dir()), "")
}

/// Waits until `xebec status` fails and names this problem.
fn shows(machine: &Machine, problem: &str) -> Result<String> {
    eventually("the problem shows", WAIT_TIMEOUT, || {
        let printed = status(machine)?;
        contains(&printed.stdout, problem)?;
        ensure!(!printed.success, "it exits with 0: {}", printed.stdout);
        Ok(printed.stdout)
    })
}

fn is_healthy(machine: &Machine) -> Result<String> {
    eventually("no problem is left", WAIT_TIMEOUT, || status(machine)?.ok())
}

/// Sends an anonymous request from `host`, and returns the response's body and status code.
fn curl(host: &Host, path: &str) -> Result<String> {
    let (code, body) = Curl::on(host, format!("https://127.0.0.1:6443{path}")).insecure().timeout_seconds(10).send()?;
    Ok(format!("{body} {code}"))
}

fn ip(host: &Host, arguments: &str) -> Result<()> {
    run(host.command("ip").args(arguments.split(' ')), "")?.ok().map(drop)
}

#[test]
fn token_can_be_created_as_soon_as_a_new_master_passes_readyz() -> Result<()> {
    let network = Network::new()?;
    let master = Machine::start(network.host(11)?, "server", "first", &["--disable-agent".to_owned()])?;
    eventually("it is ready", WAIT_TIMEOUT, || contains(&curl(&master.host, "/readyz")?, "ok 200"))?;
    token(&master.kubeconfig(), &["create"])?;
    contains(&curl(&master.host, "/readyz?verbose")?, "[+]post-start ok")
}

#[test]
fn master_without_a_quorum_reports_that_in_readyz_componentstatuses_and_xebec_status() -> Result<()> {
    let network = Network::new()?;
    let mut flags = vec!["--disable-agent".to_owned()];
    let mut first = Machine::start(network.host(11)?, "server", "first", &flags)?;
    let kubectl = first.kubectl()?;
    is_healthy(&first)?;
    let secret = token(&first.kubeconfig(), &["create", "--role=server"])?;
    flags.push(format!("--join=https://{}:6443", first.host.address));
    flags.push(format!("--token={}", secret.trim()));
    let mut second = Machine::start(network.host(12)?, "server", "second", &flags)?;
    shows(&first, "the cluster has two voters")?;

    second.kill()?;
    eventually("it is not ready", WAIT_TIMEOUT, || {
        contains(&curl(&first.host, "/readyz")?, "[-]etcd failed: reason withheld")
    })?;
    contains(&curl(&first.host, "/readyz")?, "check failed\n 500")?;
    contains(&curl(&first.host, "/livez")?, "ok 200")?;
    let components = kubectl.run("get --raw /api/v1/componentstatuses")?;
    ensure!(components.matches("no quorum").count() == 3, "{components}");
    let printed = shows(&first, "master first: etcd: no quorum")?;
    contains(&printed, "master second: does not respond")?;
    contains(&printed, "Nodes as this master last saw them")?;
    ensure!(printed.matches("no quorum").count() == 1, "{printed}");
    ensure!(xebec(&first.kubeconfig(), &["status", "--check=api"]).is_err());

    first.kill()?;
    shows(&first, "systemctl status xebec-server")?;
    first.spawn()?;
    shows(&first, "etcd: no quorum: the API starts when")?;

    // The other returns with its clock years behind, and issues a certificate that is expired for the first.
    let clock = Preload::of(second.data_dir());
    second.environment = wrong_clock(&clock, -800)?;
    std::fs::remove_file(second.data_dir().join("server/tls/etcd/peer-server-client.crt"))?;
    second.spawn()?;
    shows(&second, "etcd: no quorum: the API starts when")?;
    clock.set_clock(0)?;
    eventually("only the lack of a third voter is left", WAIT_TIMEOUT, || {
        let printed = status(&first)?;
        contains(&printed.stdout, "2 of 2 voters are healthy")?;
        contains(&printed.stderr, "1 problem")
    })?;
    contains(&curl(&first.host, "/readyz")?, "ok 200")
}

#[test]
fn first_master_that_lost_its_store_reports_an_error_instead_of_creating_a_new_cluster() -> Result<()> {
    let network = Network::new()?;
    let mut flags = vec!["--disable-agent".to_owned()];
    let mut first = Machine::start(network.host(11)?, "server", "first", &flags)?;
    is_healthy(&first)?;
    let secret = token(&first.kubeconfig(), &["create", "--role=server"])?;
    flags.push(format!("--join=https://{}:6443", first.host.address));
    flags.push(format!("--token={}", secret.trim()));
    let _second = Machine::start(network.host(12)?, "server", "second", &flags)?;
    shows(&first, "the cluster has two voters")?;
    let server = first.data_dir().join("server");
    eventually("the other member is recorded", WAIT_TIMEOUT, || Ok(server.join("peers.json").metadata()?))?;

    std::fs::remove_file(server.join("store/state/CURRENT"))?;
    shows(&first, "the datastore is damaged")?;
    first.kill()?;
    std::fs::remove_dir_all(server.join("store"))?;
    let printed = run(first.host.command(binary()?).args(&first.arguments), "")?;
    contains(&printed.stderr, "this master's cluster has other members")?;
    ensure!(!printed.success && !server.join("store/store.json").exists());
    Ok(())
}

#[test]
fn first_master_with_a_virtual_ip_waits_until_its_network_interface_has_a_carrier() -> Result<()> {
    let network = Network::new()?;
    let host = network.host(11)?;
    ip(&host, "link add late type veth peer name switch")?;
    ip(&host, "address add 192.0.2.11/24 dev late")?;
    ip(&host, "link set late up")?;
    let flags = ["--disable-agent", "--api-vip=192.0.2.100"].map(str::to_owned);
    let master = Machine::start(host, "server", "first", &flags)?;
    shows(&master, "carrier")?;
    ip(&master.host, "link set switch up")?;
    is_healthy(&master).map(drop)
}

#[test]
fn master_waits_for_its_ip_address_and_disks_at_startup_and_adapts_to_a_new_address() -> Result<()> {
    let network = Network::new()?;
    let host = network.host(11)?;
    let [a, b, c, _] = host.address.octets();
    ip(&host, "address flush dev eth0")?;
    let mut master = Machine::start(host, "server", "moving", &[])?;
    master.kill()?;
    master.arguments.retain(|flag| !flag.starts_with("--node-ip"));
    let disks = tempfile::tempdir()?;
    let volumes = disks.path().join("volumes");
    symlink(&volumes, master.data_dir().join("agent/storage"))?;
    master.spawn()?;
    shows(&master, "address: waiting for an address")?;

    ip(&master.host, &format!("address add {a}.{b}.{c}.21/24 dev eth0"))?;
    shows(&master, "agent/storage is a link to")?;
    contains(&curl(&master.host, "/readyz")?, "ok 200")?;
    std::fs::create_dir(volumes)?;
    let kubectl = master.kubectl()?;
    ready_nodes(&kubectl, 1)?;

    let new = format!("{a}.{b}.{c}.22");
    ip(&master.host, "address flush dev eth0")?;
    ip(&master.host, &format!("address add {new}/24 dev eth0"))?;
    eventually("the kubeconfig follows", WAIT_TIMEOUT, || {
        contains(&std::fs::read_to_string(master.kubeconfig())?, &new)
    })?;
    eventually("everything follows", WAIT_TIMEOUT, || {
        contains(&kubectl.run("get endpoints kubernetes")?, &format!(" {new}:6443 "))?;
        contains(&kubectl.run("get nodes -o wide")?, &new)?;
        let members = xebec(&master.kubeconfig(), &["member", "list"])?;
        contains(&members, &format!("{new}:2380"))
    })?;
    is_healthy(&master)?;
    let process = master.process.as_mut().context("started")?;
    ensure!(process.ended()?.is_none(), "it needed a service manager");
    Ok(())
}

/// Returns the environment variables that make a process start with a clock that is wrong by `days` days.
fn wrong_clock(clock: &Preload, days: i64) -> Result<Vec<(String, String)>> {
    let environment = clock.environment(None, Some(&built(CLOCK_OFFSET)?))?;
    clock.set_clock(days * DAY_SECONDS)?;
    Ok(environment)
}

/// Checks that the master's certificates are valid after every jump of its clock. kubectl keeps the correct time throughout.
#[test]
fn master_serves_valid_certificates_after_its_clock_jumps_by_years_in_either_direction() -> Result<()> {
    let network = Network::new()?;
    for (number, at_first_start) in [(11, -800), (12, 800)] {
        let directory = tempfile::tempdir()?;
        let (host, data) = (network.host(number)?, directory.path());
        let clock = Preload::of(data);
        let mut command = host.command(binary()?);
        command.args(["server", "--disable-agent", "--data-dir"]).arg(data);
        command.envs(wrong_clock(&clock, at_first_start)?);
        let _master = Process::start(&mut command, &data.join("log"))?;
        let kubeconfig = data.join("server/admin.kubeconfig");
        eventually("it starts", WAIT_TIMEOUT, || Ok(std::fs::metadata(&kubeconfig)?))?;
        let kubectl = tests::kubectls().pop().context("no kubectl")?;
        let kubectl = tests::Kubectl::new(kubectl, &kubeconfig);
        for days in [0, 2000, 0, -2000, 0] {
            clock.set_clock(days * DAY_SECONDS)?;
            eventually("kubectl is served", WAIT_TIMEOUT, || {
                kubectl.run("get namespaces")?;
                xebec(&kubeconfig, &["status"])
            })
            .with_context(|| format!("{days} days off, after a start {at_first_start} days off"))?;
        }
    }
    Ok(())
}

#[test]
fn xebec_commands_reach_the_local_api_server_regardless_of_the_http_proxy_variables() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    // Nothing listens there.
    let proxy = format!("http://127.0.0.1:{}", tests::free_port()?);
    let environments: [&[(&str, &str)]; 4] = [
        &[("HTTPS_PROXY", &proxy)],
        &[("HTTPS_PROXY", &proxy), ("NO_PROXY", "localhost,127.0.0.0/8")],
        &[("https_proxy", &proxy), ("http_proxy", &proxy), ("ALL_PROXY", &proxy)],
        &[("HTTPS_PROXY", "not a URL")],
    ];
    let commands = [
        "status",
        "status --check=api",
        "token create",
        "token list",
        "member list",
        "secrets-encrypt status",
        "certificate status",
    ];
    for environment in environments {
        let output = |arguments: &str| {
            let mut command = Command::new(binary()?);
            command.args(arguments.split(' ')).env_remove("NO_PROXY").env_remove("no_proxy");
            command.env("KUBECONFIG", cluster.kubeconfig());
            run(command.envs(environment.iter().copied()), "")
        };
        for arguments in commands {
            let printed = output(arguments)?.ok();
            printed.with_context(|| format!("xebec {arguments} with {environment:?}"))?;
        }
        // These end otherwise here, but only after the master has responded.
        let join = format!("check agent --server=https://127.0.0.1:{}", cluster.port());
        contains(&output(&join)?.stdout, "ok       master")?;
        contains(&output("member remove nobody")?.stderr, "there is no master")?;
        contains(&output("certificate rotate-ca --revert")?.stderr, "no rotation is in progress")?;
    }
    Ok(())
}

#[test]
fn a_master_starts_while_a_webhook_that_matches_all_resources_is_down() -> Result<()> {
    let mut cluster = Cluster::control_plane()?;
    let webhook = "
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: down}
webhooks:
- name: down.example.org
  clientConfig: {service: {namespace: default, name: down}}
  rules: [{operations: ['*'], apiGroups: ['*'], apiVersions: ['*'], resources: ['*']}]
  sideEffects: None
  admissionReviewVersions: [v1]
";
    let kubectl = cluster.kubectl()?;
    let settings = || kubectl.run("-n kube-system get configmap xebec-config -o jsonpath={.data}");
    let services = || kubectl.run("-n kube-system get services -o name");
    let before = settings()?;
    contains(&services()?, "kube-dns")?;
    kubectl.run_with("create -f -", webhook)?;
    cluster.stop()?;
    // With this flag, the start must update `xebec-config` and delete `kube-dns`.
    cluster.arguments.push("--disable=coredns".into());
    cluster.spawn()?;
    eventually("the second start is complete", WAIT_TIMEOUT, || {
        ensure!(std::fs::read_to_string(cluster.log())?.matches("xebec server is ready").count() == 2);
        Ok(())
    })?;
    ensure!(kubectl.run("create configmap a").is_err());
    eventually("the new setting is published", WAIT_TIMEOUT, || {
        ensure!(settings()? != before && !services()?.contains("kube-dns"));
        Ok(())
    })
}

/// Flips a bit in the stopped master's copy of `value`, which is large and random, so that the store keeps it as it is in a blob file.
fn damage_value(master: &Machine, value: &str) -> Result<()> {
    let parts = value.as_bytes().chunks_exact(24).take(8);
    for file in std::fs::read_dir(master.data_dir().join("server/store/state"))? {
        let file = file?.path();
        let mut bytes = std::fs::read(&file)?;
        if let Some(at) = parts.clone().find_map(|part| bytes.windows(part.len()).position(|found| found == part)) {
            bytes[at] ^= 1;
            return Ok(std::fs::write(file, bytes)?);
        }
    }
    anyhow::bail!("no file holds the value")
}

#[test]
fn sole_master_starts_with_damaged_history_and_refuses_to_with_a_damaged_object() -> Result<()> {
    let network = Network::new()?;
    let flags = ["--disable-agent", "--history-retention=0"].map(str::to_owned);
    let mut master = Machine::start(network.host(11)?, "server", "first", &flags)?;
    let kubectl = master.kubectl()?;
    let [deleted, kept] = [(); 2].map(|()| Alphanumeric.sample_string(&mut rand::rng(), 40_000));
    for (name, value) in [("deleted", &deleted), ("kept", &kept)] {
        kubectl.run(&format!("create configmap {name} --from-literal=key={value}"))?;
    }
    kubectl.run("delete configmap deleted")?;
    master.process.take().context("it runs")?.stop()?;

    damage_value(&master, &deleted)?;
    master.spawn()?;
    eventually("it serves", WAIT_TIMEOUT, || contains(&kubectl.run("get configmap kept -o yaml")?, &kept))?;
    kubectl.fail("get configmap deleted", "")?;
    kubectl.run("create configmap later")?;
    shows(&master, "the datastore is damaged")?;
    master.process.take().context("it runs")?.stop()?;

    damage_value(&master, &kept)?;
    master.spawn()?;
    let mut process = master.process.take().context("it runs")?;
    eventually("it refuses to start", WAIT_TIMEOUT, || process.ended()?.context("it still runs"))?;
    contains(&std::fs::read_to_string(master.log())?, "xebec cluster restore SNAPSHOT")
}

#[test]
fn master_in_a_crash_loop_serves_the_api_without_controllers_and_hands_them_to_another_master() -> Result<()> {
    let network = Network::new()?;
    let mut flags = vec!["--disable-agent".to_owned()];
    let mut first = Machine::start(network.host(11)?, "server", "first", &flags)?;
    let count = crash_count(first.data_dir());
    let boot_id = eventually("the start of the controllers is recorded", WAIT_TIMEOUT, || {
        Ok(std::fs::read_to_string(&count)?.strip_suffix("\n1").context("no count")?.to_owned())
    })?;
    first.kubectl()?;
    first.kill()?;
    std::fs::write(&count, format!("{boot_id}\n9"))?;
    first.spawn()?;
    shows(&first, "controller-backoff: this master has crashed 9 times")?;
    eventually("it is ready", WAIT_TIMEOUT, || contains(&curl(&first.host, "/readyz")?, " 200"))?;
    let kubectl = first.kubectl()?;
    contains(&kubectl.run("get componentstatus scheduler")?, "Unhealthy")?;
    kubectl.run("create namespace late")?;
    let secret = token(&first.kubeconfig(), &["create", "--role=server"])?;
    let account = || kubectl.run("get serviceaccount default --namespace=late");
    ensure!(account().is_err(), "the controllers run");

    flags.push(format!("--join=https://{}:6443", first.host.address));
    flags.push(format!("--token={}", secret.trim()));
    let _second = Machine::start(network.host(12)?, "server", "second", &flags)?;
    eventually("the other master runs the controllers", WAIT_TIMEOUT, account).map(drop)
}

#[test]
fn deleted_objects_that_the_cluster_needs_come_back_without_a_restart() -> Result<()> {
    const OBJECTS: &[&str] = &[
        "endpoints/kubernetes endpointslice/kubernetes service/kubernetes namespace/kube-node-lease",
        "configmap/xebec-config configmap/extension-apiserver-authentication --namespace=kube-system",
    ];
    let network = Network::new()?;
    let flags = ["--disable-agent".to_owned()];
    let mut master = Machine::start(network.host(11)?, "server", "first", &flags)?;
    let kubectl = master.kubectl()?;
    let uids = |objects: &str| kubectl.run(&format!("get {objects} -o jsonpath={{.items[*].metadata.uid}}"));
    eventually("the controllers run", WAIT_TIMEOUT, || kubectl.run("get serviceaccount default"))?;
    let mut deleted = String::new();
    for objects in OBJECTS {
        deleted += &eventually("they exist", WAIT_TIMEOUT, || uids(objects))?;
        kubectl.run(&format!("delete {objects} --wait=false"))?;
    }
    eventually("they are created again", WAIT_TIMEOUT, || {
        for objects in OBJECTS {
            ensure!(uids(objects)?.split(' ').all(|uid| !deleted.contains(uid)), "one of {objects} is not gone yet");
        }
        Ok(())
    })
}
