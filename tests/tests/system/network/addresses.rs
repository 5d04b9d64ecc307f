//! Tests of IP addresses that move between machines: the masters' virtual IP, and the addresses of a load balancer pool. They need root.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tests::{Curl, Kubectl, Machine, Network, WEB, binary, contains, eventually, ready_nodes, run, token};

/// The timeout for one step on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

fn beside(machine: &Machine, last: u8) -> Ipv4Addr {
    let [a, b, c, _] = machine.host.address.octets();
    Ipv4Addr::new(a, b, c, last)
}

/// Starts a master without a node agent, waits until it serves, and restarts it with the additional flags that `flags` returns.
fn first_master(network: &Network, flags: impl Fn(&Machine) -> Vec<String>) -> Result<Machine> {
    let alone = ["--disable-agent".to_owned()];
    let mut master = Machine::start(network.host(10)?, "server", "master-10", &alone)?;
    ready_nodes(&master.kubectl()?, 0)?;
    master.process.take().context("running")?.stop()?;
    master.arguments.extend(flags(&master));
    master.spawn()?;
    ready_nodes(&master.kubectl()?, 0)?;
    Ok(master)
}

/// Waits until exactly one machine has the address, and returns its index.
fn holder(machines: &[Machine], address: Ipv4Addr) -> Result<usize> {
    eventually("one master has the address", WAIT_TIMEOUT, || {
        let mut holders = Vec::new();
        for (number, machine) in machines.iter().enumerate() {
            holders.extend(has(machine, address)?.then_some(number));
        }
        ensure!(holders.len() == 1, "{holders:?}");
        Ok(holders[0])
    })
}

fn has(machine: &Machine, address: Ipv4Addr) -> Result<bool> {
    let shown = run(machine.host.command("ip").arg("address"), "")?.ok()?;
    Ok(shown.contains(&format!(" {address}/")))
}

/// Repeats a client's request `served` until it succeeds again after a fault, and returns its result. It prints how long that took, under
/// the name `fault`.
fn goes_on<T>(fault: &str, served: impl Fn() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    // Several tries at a time, since the pauses of `eventually` grow.
    let tries = || (0..30).fold(served(), |result, _| result.or_else(|_| served()));
    let result = eventually(fault, WAIT_TIMEOUT, tries)?;
    println!("{fault}: served again after {:.2?}", start.elapsed());
    Ok(result)
}

fn connect(address: Ipv4Addr, port: u16) -> std::io::Result<TcpStream> {
    TcpStream::connect_timeout(&(address, port).into(), Duration::from_millis(100))
}

#[test]
#[ignore = "slow"]
fn kubectl_keeps_working_through_the_masters_virtual_ip() -> Result<()> {
    let (network, directory) = (Network::new()?, tempfile::tempdir()?);
    let kubeconfig = directory.path().join("kubeconfig");
    let mut first = first_master(&network, |master| {
        vec![format!("--api-vip={}", beside(master, 99)), format!("--write-kubeconfig={}", kubeconfig.display())]
    })?;
    let vip = beside(&first, 99);
    let url = format!("https://{vip}:6443");
    let kubectl = Kubectl::new(first.kubectl()?.program(), &kubeconfig);
    ready_nodes(&kubectl, 0)?;
    contains(&kubectl.run("config view")?, &url)?;
    let mut create = Command::new(binary()?);
    create.args(["token", "create", "--role=server", "--data-dir"]);
    let created = run(create.arg(first.data_dir()), "")?;
    contains(&created.stderr, &format!("--join {url}"))?;
    // The others learn the address when they join.
    let flags = ["--disable-agent".to_owned(), format!("--join={url}"), format!("--token={}", created.ok()?.trim())];
    let mut masters = vec![first];
    for last in [20, 30] {
        let name = format!("master-{last}");
        let mut master = Machine::start(network.host(last)?, "server", &name, &flags)?;
        ready_nodes(&master.kubectl()?, 0)?;
        masters.push(master);
    }
    for fault in ["power-loss", "killed", "frozen", "cut-off", "stopped"] {
        let number = holder(&masters, vip)?;
        let master = &mut masters[number];
        master.host.set_plugged(!matches!(fault, "power-loss" | "cut-off"))?;
        match fault {
            "power-loss" | "killed" => master.kill()?,
            "frozen" => master.process.as_ref().context("running")?.signal("STOP")?,
            "stopped" => master.process.take().context("running")?.stop()?,
            _ => {}
        }
        ensure!(fault != "stopped" || !has(master, vip)?, "it was not released");
        goes_on(fault, || {
            connect(vip, 6443)?;
            kubectl.run("create configmap --request-timeout=2s -o name x --dry-run=server")
        })?;
        eventually("the address is gone there", WAIT_TIMEOUT, || {
            ensure!(!has(master, vip)?);
            Ok(())
        })?;
        kubectl.run(&format!("create configmap {fault}"))?;
        master.host.set_plugged(true)?;
        match &master.process {
            Some(process) => process.signal("CONT")?,
            None => master.spawn()?,
        }
        ready_nodes(&master.kubectl()?, 0)?;
    }
    virtual_ip_reaches_the_only_master_that_can_hold_it(&masters, vip)
}

/// Lets each master in turn be the only one in the subnet of the virtual IP. A route keeps the others connected.
fn virtual_ip_reaches_the_only_master_that_can_hold_it(masters: &[Machine], vip: Ipv4Addr) -> Result<()> {
    let ip = |master: &Machine, words: &str| run(master.host.command("ip").args(words.split(' ')), "")?.ok();
    let set_prefix = |master: &Machine, old: u8, new: u8| {
        ip(master, &format!("address add {}/{new} dev eth0", master.host.address))?;
        ip(master, &format!("address delete {}/{old} dev eth0", master.host.address))
    };
    for master in masters {
        ip(master, &format!("route add {}/24 dev eth0 metric 9", beside(master, 0)))?;
        set_prefix(master, 24, 32)?;
    }
    for master in masters {
        set_prefix(master, 32, 24)?;
        eventually("the only master that can hold the address has it", WAIT_TIMEOUT, || {
            ensure!(has(master, vip)?);
            Ok(())
        })?;
        set_prefix(master, 24, 32)?;
    }
    Ok(())
}

#[test]
fn invalid_virtual_ip_for_the_masters_is_rejected() -> Result<()> {
    let network = Network::new()?;
    let host = network.host(10)?;
    let [a, b, c, _] = host.address.octets();
    for (flags, why) in [
        (format!("{}", host.address), "unused address"),
        ("127.0.0.9".to_owned(), "unused address"),
        ("198.51.100.9".to_owned(), "no Ethernet interface"),
        ("2001:db8::9".to_owned(), "address family"),
        ("10.43.0.9".to_owned(), "--service-cidr"),
        (format!("{a}.{b}.{c}.255"), "reserved"),
        (format!("{a}.{b}.{c}.99 --bind-address={}", host.address), "--bind-address"),
        (format!("{a}.{b}.{c}.99 --load-balancer-pool={a}.{b}.{c}.96/28"), "--load-balancer-pool"),
    ] {
        for command in [&["check", "server"][..], &["server"]] {
            let (directory, mut server) = (tempfile::tempdir()?, host.command("timeout"));
            server.arg("30").arg(binary()?).args(command);
            server.args(["--disable-agent", "--data-dir"]).arg(directory.path());
            let output = run(server.arg("--api-vip").args(flags.split(' ')), "")?;
            let said = format!("{}{}", output.stdout, output.stderr);
            contains(&said, "--api-vip")?;
            contains(&said, why)?;
            ensure!(output.ok().is_err(), "{said}");
        }
    }
    Ok(())
}

/// Sends an HTTP request to the address, and returns the number of the node whose pod responds.
fn served_by(address: Ipv4Addr) -> Result<usize> {
    let (mut stream, mut response) = (connect(address, 80)?, String::new());
    stream.set_read_timeout(Some(Duration::from_secs(2)))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    stream.read_to_string(&mut response)?;
    let (_, node) = response.split_once("on node-").context("no response")?;
    Ok(node.trim().parse()?)
}

#[test]
fn load_balancer_pool_address_keeps_serving_clients_even_while_no_master_is_running() -> Result<()> {
    let network = Network::new()?;
    let mut master =
        first_master(&network, |master| vec![format!("--load-balancer-pool={0}-{0}", beside(master, 200))])?;
    let (kubectl, address) = (master.kubectl()?, beside(&master, 200));
    let flags = [
        format!("--server=https://{}:6443", master.host.address),
        format!("--token={}", token(&master.kubeconfig(), &["create"])?.trim()),
    ];
    let start = |n: u8| Machine::start(network.host(20 + n)?, "agent", &format!("node-{n}"), &flags);
    let mut nodes = [start(0)?, start(1)?];
    ready_nodes(&kubectl, 2)?;
    // With this policy the pod that responds is on the holder.
    let balanced = "  type: LoadBalancer\n  externalTrafficPolicy: Local\n";
    kubectl.run_with("apply -f -", &format!("{WEB}{balanced}"))?;
    kubectl.run("rollout status daemonset/web --timeout=90s")?;
    let first = eventually("the address responds", WAIT_TIMEOUT, || served_by(address))?;
    ensure!(connect(address, 10250).is_err(), "the agent's port is exposed");
    eventually("the Service names the holder", WAIT_TIMEOUT, || {
        let holder = format!("{address} is announced by node node-{}", served_by(address)?);
        contains(&kubectl.run("get service web -o jsonpath={.status.conditions[*].message}")?, &holder)
    })?;
    let moves_from = |fault: &str, node: usize| {
        goes_on(fault, || {
            ensure!(served_by(address)? != node, "it has not moved");
            Ok(())
        })
    };
    nodes[first].host.set_plugged(false)?;
    moves_from("cut-off", first)?;
    nodes[first].host.set_plugged(true)?;

    master.kill()?;
    let second = eventually("the address responds", WAIT_TIMEOUT, || served_by(address))?;
    // The kernel holds the address of a killed agent, and gives it up to a node that has taken it meanwhile.
    nodes[second].kill()?;
    eventually("the address is parked", WAIT_TIMEOUT, || {
        ensure!(has(&nodes[second], address)? || served_by(address)? != second);
        Ok(())
    })?;
    nodes[second].host.set_plugged(false)?;
    moves_from("killed and cut off", second)?;
    nodes[second].host.set_plugged(true)?;
    eventually("it has one holder", WAIT_TIMEOUT / 2, || {
        ensure!(!has(&nodes[second], address)?);
        Ok(())
    })?;
    // An agent that is killed may not have saved the latest Services: it needs a master to learn them.
    master.spawn()?;
    nodes[second].spawn()?;
    eventually("the agent runs", WAIT_TIMEOUT, || Ok(connect(nodes[second].host.address, 10256)?))?;

    let third = eventually("the address responds", WAIT_TIMEOUT, || served_by(address))?;
    nodes[third].host.set_plugged(false)?;
    nodes[third].kill()?;
    moves_from("power-loss", third)
}

/// Checks that an address of the load balancer pool is still served while the agent is dead, and that `xebec halt` releases it. A standby
/// process keeps the address on the node when the agent dies. The test has only one node, so that no other node takes over the address if a
/// busy machine delays that process.
#[test]
fn load_balancer_pool_address_is_served_after_an_agent_crash_until_xebec_halt_releases_it() -> Result<()> {
    let network = Network::new()?;
    let address = network.address(200);
    // The Service must pass over the subnet's own address, and that of another host.
    let neighbour = network.host(20)?;
    let pool = [format!("--load-balancer-pool={}/32,{}/32,{address}/32", network.address(0), neighbour.address)];
    let mut node = Machine::start(network.host(10)?, "server", "node-0", &pool)?;
    let kubectl = node.kubectl()?;
    ready_nodes(&kubectl, 1)?;
    kubectl.run_with("apply -f -", &format!("{WEB}  type: LoadBalancer\n"))?;
    let parked = |node: &Machine, wanted: bool| {
        eventually("the address responds", WAIT_TIMEOUT / 2, || {
            ensure!(has(node, address)? == wanted, "parked: {}", !wanted);
            run(Command::new("ip").args(["neigh", "flush", "all"]), "")?.ok()?;
            served_by(address)
        })
    };
    let standby = |former: &str| {
        eventually("a standby process runs", WAIT_TIMEOUT, || {
            let pid = run(Command::new("pgrep").args(["-f", "^xebec-pool "]), "")?.ok()?;
            ensure!(pid != former);
            Ok(pid)
        })
    };
    let crash = |node: &mut Machine| {
        let killed = standby("")?;
        run(Command::new("kill").args(["-KILL", killed.trim()]), "")?.ok()?;
        standby(&killed)?;
        node.kill()?;
        parked(node, true)
    };
    eventually("the address responds", WAIT_TIMEOUT, || served_by(address))?;
    let uid = kubectl.run("get namespace kube-system -o jsonpath={.metadata.uid}")?;
    eventually("the node knows its cluster", WAIT_TIMEOUT, || {
        contains(&std::fs::read_to_string(node.data_dir().join("agent/network/cluster-uid.json"))?, uid.trim())
    })?;
    crash(&mut node)?;
    node.spawn()?;
    ready_nodes(&kubectl, 1)?;
    parked(&node, false)?;

    crash(&mut node)?;
    let mut halt = node.host.command(binary()?);
    run(halt.args(["halt", "--data-dir"]).arg(node.data_dir()), "")?.ok()?;
    ensure!(!has(&node, address)?, "the address is left");
    Ok(())
}

#[test]
fn load_balancer_service_gets_the_node_addresses_if_there_is_no_pool() -> Result<()> {
    let network = Network::new()?;
    let mut master = Machine::start(network.host(10)?, "server", "node-0", &[])?;
    let (kubectl, address) = (master.kubectl()?, master.host.address);
    ready_nodes(&kubectl, 1)?;
    kubectl.run_with("apply -f -", &format!("{WEB}  type: LoadBalancer\n"))?;
    eventually("the node responds", WAIT_TIMEOUT, || served_by(address))?;
    contains(&kubectl.run("get service web")?, &address.to_string())?;
    further_addresses_need_a_label(&master, &kubectl)?;
    labels_of_k3s_choose_the_nodes(&kubectl, address)?;
    external_ips_and_load_balancers_take_no_port_from_each_other(&kubectl, address)?;
    kubectl.run("create service loadbalancer second --tcp=80")?;
    eventually("the conflict is shown", WAIT_TIMEOUT, || {
        contains(&kubectl.run("describe service second")?, "is used by Service default/web")
    })?;
    kubectl.run("run mail --image=xebec-example:1 --overrides={\"spec\":{\"nodeName\":\"node-0\",\"hostNetwork\":true}} --port=8025 --restart=Always --command -- sleep 999")?;
    kubectl.run("wait pod/mail --for=condition=Ready --timeout=90s")?;
    kubectl.run(r#"patch service web -p {"spec":{"ports":[{"name":"a","port":80},{"name":"b","port":8025}]}}"#)?;
    eventually("the host port stays with its pod", WAIT_TIMEOUT, || {
        contains(&kubectl.run("describe service web")?, "is used by pod default/mail")
    })?;
    // The patch has renamed port 80, which has no endpoints until the EndpointSlice follows.
    eventually("the old port responds", WAIT_TIMEOUT, || served_by(address))?;
    ensure!(connect(address, 8025).is_err());
    kubectl.run("delete service web")?;
    eventually("the port goes to the next", WAIT_TIMEOUT, || {
        contains(&kubectl.run("get service second")?, &address.to_string())
    })
}

fn labels_of_k3s_choose_the_nodes(kubectl: &Kubectl, address: Ipv4Addr) -> Result<()> {
    let label = "svccontroller.k3s.cattle.io/enablelb";
    let node = serde_json::json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "inside", "labels": {label: "true"}}});
    kubectl.run_with("create -f -", &node.to_string())?;
    let status = r#"{"status":{"addresses":[{"type":"InternalIP","address":"192.0.2.7"}],"conditions":[{"type":"Ready","status":"True"}]}}"#;
    kubectl.run(&format!("patch node inside --subresource=status -p {status}"))?;
    eventually("only the labelled node serves", WAIT_TIMEOUT, || {
        contains(&kubectl.run("get service web")?, "192.0.2.7")?;
        ensure!(connect(address, 80).is_err(), "the node without the label still serves");
        Ok(())
    })?;
    kubectl.run(&format!("label node node-0 {label}=true"))?;
    kubectl.run("delete node inside")?;
    eventually("the node serves again", WAIT_TIMEOUT, || served_by(address)).map(drop)
}

fn further_addresses_need_a_label(node: &Machine, kubectl: &Kubectl) -> Result<()> {
    let second = beside(node, 77).to_string();
    run(node.host.command("ip").args(["address", "add", &second, "dev", "lo"]), "")?.ok()?;
    let label = "xebec.io/load-balancer-all-addresses";
    for (change, is_served) in [("=true", true), ("-", false)] {
        kubectl.run(&format!("label node node-0 {label}{change}"))?;
        for address in [second.as_str(), "127.0.0.1"] {
            eventually("the node follows its label", WAIT_TIMEOUT, || {
                let page = Curl::on(&node.host, address).timeout_seconds(9).ok();
                ensure!(page.is_ok() == is_served, "{address} after {label}{change}");
                Ok(())
            })?;
        }
    }
    contains(&kubectl.run("describe service web")?, label)
}

fn external_ips_and_load_balancers_take_no_port_from_each_other(kubectl: &Kubectl, address: Ipv4Addr) -> Result<()> {
    let shows = |service: &str, text: &str| {
        eventually("the conflict is shown", WAIT_TIMEOUT, || {
            contains(&kubectl.run(&format!("describe service {service}"))?, text)
        })
    };
    // Of two equal claims, the first by name would win. Its endpoint refuses connections.
    kubectl.run("create namespace a")?;
    let objects = format!(
        "---
{{apiVersion: v1, kind: Service, metadata: {{name: a}}, spec: {{externalIPs: [{address}], ports: [{{name: a, port: 80}}, {{name: b, port: 81}}]}}}}
---
{{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {{name: a, labels: {{kubernetes.io/service-name: a}}}}, addressType: IPv4,
  endpoints: [{{addresses: [{address}]}}], ports: [{{name: a, port: 1}}, {{name: b, port: 6443}}]}}"
    );
    kubectl.run_with("create -n a -f -", &objects)?;
    eventually("the free port is served", WAIT_TIMEOUT, || Ok(connect(address, 81)?))?;
    eventually("the load balancer keeps its port", WAIT_TIMEOUT, || served_by(address))?;
    shows("-n a a", "belongs to a LoadBalancer Service")?;
    kubectl.run("create service loadbalancer third --tcp=81")?;
    shows("third", "is used by Service a/a")?;
    kubectl.run("delete -n a service a")?;
    shows("third", "served at")
}
