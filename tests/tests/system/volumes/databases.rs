//! Tests a StatefulSet of three PostgreSQL servers with claims, on a new cluster of three masters that run pods. Every server must keep its
//! rows through faults of containers, masters and nodes. Needs root.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use tests::{
    Host, Kubectl, Machine, Network, contains, eventually, from_conda, ready_nodes, run, short_or_long, token, xebec,
};

/// The timeout for one step on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
pub(super) const MASTERS: [&str; 3] = ["master-1", "master-2", "master-3"];
const SERVERS: [&str; 3] = ["db-0", "db-1", "db-2"];
pub(super) const POSTGRESQL: &str = include_str!("databases/postgresql.yaml");

/// The masters and, in the same order, a kubectl for each.
pub(super) struct Cluster {
    pub(super) machines: Vec<Machine>,
    pub(super) kubectls: Vec<Kubectl>,
    _network: Network,
}

type Fault = fn(&mut Cluster) -> Result<()>;

/// The faults that the test applies, in order, each with its description. After each fault, the test waits until every database server has
/// all its rows again.
const FAULTS: [(&str, Fault); 5] = [
    ("a server is killed", kill_a_server),
    ("the leading master is killed", kill_the_leader),
    ("a node restarts", restart_a_node),
    ("a node is drained", drain_a_node),
    ("a rolling update", roll),
];

#[test]
#[ignore = "slow"]
fn postgres_servers_keep_their_rows_through_container_master_and_node_faults() -> Result<()> {
    let Some(programs) = from_conda() else {
        tests::skip::because("PostgreSQL is not installed");
        return Ok(());
    };
    let mut cluster = bootstrap()?;
    let manifest = POSTGRESQL.replace("$POSTGRESQL", &programs.display().to_string());
    let start = Instant::now();
    cluster.kubectls[0].run_with("apply -f -", &manifest)?;
    cluster.kubectls[0].run("rollout status statefulset/db --timeout=300s")?;
    println!("three servers are ready after {:.1?}", start.elapsed());
    looks_as_anywhere(&cluster.kubectls[0])?;

    for server in SERVERS {
        ask(&cluster.kubectls[0], server, "create table log (line text)")?;
    }
    let mut lines = Vec::new();
    for (what, harm) in FAULTS.into_iter().take(short_or_long(3, FAULTS.len())) {
        lines.push(what);
        for server in SERVERS {
            let insert = format!("insert into log values ($${what}$$)");
            ask(&cluster.kubectls[0], server, &insert)?;
        }
        let start = Instant::now();
        harm(&mut cluster).context(what)?;
        for server in SERVERS {
            eventually("its rows are there", WAIT_TIMEOUT, || {
                let kept = ask(&cluster.kubectls[0], server, "select line from log")?;
                ensure!(kept.lines().eq(lines.iter().copied()), "{server}: {kept}");
                Ok(())
            })
            .context(what)?;
        }
        println!("{what}: all is well after {:.1?}", start.elapsed());
    }
    nothing_is_left(&cluster.kubectls[0])
}

fn start(host: Host, name: &str, join: &[String]) -> Result<Machine> {
    let advertise = format!("--advertise-address={}", host.address);
    Machine::start(host, "server", name, &[&[advertise], join].concat())
}

pub(super) fn bootstrap() -> Result<Cluster> {
    let network = Network::new()?;
    let mut machines = vec![start(network.host(10)?, MASTERS[0], &[])?];
    let mut kubectls = vec![machines[0].kubectl()?];
    ready_nodes(&kubectls[0], 1)?;
    let secret = token(&machines[0].kubeconfig(), &["create", "--role=server"])?;
    let join = [format!("--join=https://{}:6443", machines[0].host.address), format!("--token={}", secret.trim())];
    for (last, name) in [(20, MASTERS[1]), (30, MASTERS[2])] {
        let mut machine = start(network.host(last)?, name, &join)?;
        kubectls.push(machine.kubectl()?);
        machines.push(machine);
        ready_nodes(&kubectls[0], machines.len())?;
    }
    Ok(Cluster { machines, kubectls, _network: network })
}

/// Runs an SQL statement on a PostgreSQL server, and returns the result.
pub(super) fn ask(kubectl: &Kubectl, server: &str, statement: &str) -> Result<String> {
    let response = kubectl.run(&format!("exec {server} -- psql -h /tmp -U postgres -Atqc '{statement}'"))?;
    Ok(response.trim().to_owned())
}

/// Returns the field at the JSONPath `path` of the database pod named `server`.
fn field(kubectl: &Kubectl, server: &str, path: &str) -> Result<String> {
    kubectl.run(&format!("get pod {server} -o jsonpath={{{path}}}"))
}

const CONTAINER: &str = ".status.containerStatuses[0].containerID";

/// Checks that kubectl lists claims, volumes and the StorageClass with the usual columns and values.
fn looks_as_anywhere(kubectl: &Kubectl) -> Result<()> {
    let columns = |kind: &str| -> Result<Vec<Vec<String>>> {
        let shown = kubectl.run(&format!("get {kind}"))?;
        let words = |line: &str| line.split_whitespace().map(str::to_owned).collect();
        Ok(shown.lines().map(words).collect())
    };
    let classes = columns("sc")?;
    let class = "local (default) local.xebec.io Delete WaitForFirstConsumer true";
    ensure!(classes[1].join(" ").starts_with(class), "{classes:?}");
    let claims = columns("pvc")?;
    let volumes = columns("pv")?;
    ensure!(claims.len() == 4 && volumes.len() == 4, "{claims:?}");
    for (server, claim) in SERVERS.iter().zip(&claims[1..]) {
        let [name, status, volume, rest @ ..] = claim.as_slice() else {
            bail!("{claim:?}");
        };
        ensure!(*name == format!("data-{server}") && status == "Bound");
        let known = rest.join(" ");
        ensure!(known.starts_with("256Mi RWO local <unset>"), "{claim:?}");
        let volume = volumes.iter().find(|line| line[0] == *volume);
        let volume = volume.with_context(|| format!("{volumes:?}"))?.join(" ");
        let of_claim = format!("256Mi RWO Delete Bound default/{name} local <unset>");
        contains(&volume, &of_claim)?;
    }
    Ok(())
}

/// Kills all processes in the container of one database server with SIGKILL. The container then restarts in the same pod.
fn kill_a_server(cluster: &mut Cluster) -> Result<()> {
    let kubectl = &cluster.kubectls[0];
    let uid = field(kubectl, SERVERS[0], ".metadata.uid")?;
    // Some end by themselves, once the first one is gone.
    let kill = format!("grep -lsz '^POD_UID={uid}$' /proc/[0-9]*/environ | cut -d/ -f3 | xargs kill -9; true");
    run(Command::new("sh").args(["-c", &kill]), "")?.ok()?;
    eventually("it was started again", WAIT_TIMEOUT, || {
        let count = ".status.containerStatuses[0].restartCount";
        ensure!(field(kubectl, SERVERS[0], count)? == "1");
        Ok(())
    })
}

pub(super) fn leader(cluster: &Cluster) -> Result<usize> {
    let members = xebec(&cluster.machines[0].kubeconfig(), &["member", "list"])?;
    let leads = |name: &&str| {
        let mut lines = members.lines();
        lines.any(|line| line.contains(*name) && line.contains(" leader "))
    };
    MASTERS.iter().position(leads).context("nobody leads")
}

/// Kills the leading master together with its agent, and starts it again. Checks that the PostgreSQL server on that machine keeps running
/// meanwhile, and that its container is not restarted.
fn kill_the_leader(cluster: &mut Cluster) -> Result<()> {
    let leader = leader(cluster)?;
    let other = cluster.kubectls[(leader + 1) % 3].clone();
    let containers = || -> Result<Vec<String>> {
        let all = SERVERS.iter();
        all.map(|server| field(&other, server, CONTAINER)).collect()
    };
    let before = containers()?;
    let on =
        |server: &&str| -> bool { field(&other, server, ".spec.nodeName").is_ok_and(|node| node == MASTERS[leader]) };
    let orphan = SERVERS.iter().find(|server| on(server));
    let orphan = *orphan.context("every master runs a server")?;
    let from = SERVERS.iter().find(|server| **server != orphan);
    let from = from.context("there are three")?;
    let address = field(&other, orphan, ".status.podIP")?;
    cluster.machines[leader].kill()?;
    let psql = format!("exec {from} -- psql -h {address} -U postgres -Atqc 'select 1'");
    // PostgreSQL trusts itself alone: that it says so shows that it goes on.
    eventually("others reach it", WAIT_TIMEOUT, || contains(&other.fail(&psql, "")?, "no pg_hba.conf entry"))?;
    cluster.machines[leader].spawn()?;
    ready_nodes(&cluster.kubectls[leader], 3)?;
    let after = containers()?;
    ensure!(before == after, "before: {before:?}\nafter: {after:?}");
    Ok(())
}

fn restart_a_node(cluster: &mut Cluster) -> Result<()> {
    let kubectl = cluster.kubectls[0].clone();
    let server = SERVERS[1];
    let node = field(&kubectl, server, ".spec.nodeName")?;
    let number = MASTERS.iter().position(|name| *name == node);
    let before = field(&kubectl, server, CONTAINER)?;
    cluster.machines[number.context("a master")?].restart()?;
    eventually("it runs again", WAIT_TIMEOUT, || {
        let ready = field(&kubectl, server, ".status.containerStatuses[0].ready")?;
        let after = field(&kubectl, server, CONTAINER)?;
        ensure!(ready == "true" && after != before, "{before}, {after}");
        Ok(())
    })
}

/// Drains the node of one PostgreSQL server, and checks that the server's pod stays unschedulable until the node is uncordoned, because its
/// volume is on that node.
fn drain_a_node(cluster: &mut Cluster) -> Result<()> {
    let kubectl = &cluster.kubectls[0];
    let server = SERVERS[2];
    let node = field(kubectl, server, ".spec.nodeName")?;
    kubectl.run(&format!("drain {node} --ignore-daemonsets --delete-emptydir-data --timeout=90s"))?;
    eventually("it waits", WAIT_TIMEOUT, || {
        let why = field(kubectl, server, ".status.conditions[?(@.reason==\"Unschedulable\")].message")?;
        contains(&why, "1 node(s) were unschedulable")?;
        contains(&why, "didn't match PersistentVolume's node affinity")
    })?;
    kubectl.run(&format!("uncordon {node}"))?;
    kubectl.run("rollout status statefulset/db --timeout=300s").map(drop)
}

fn roll(cluster: &mut Cluster) -> Result<()> {
    let kubectl = &cluster.kubectls[0];
    kubectl.run("rollout restart statefulset/db")?;
    kubectl.run("rollout status statefulset/db --timeout=300s").map(drop)
}

/// Checks that claims outlive the StatefulSet, and that volumes are deleted with their claims.
fn nothing_is_left(kubectl: &Kubectl) -> Result<()> {
    kubectl.run("delete statefulset db --timeout=90s")?;
    ensure!(kubectl.run("get pvc --no-headers")?.lines().count() == 3);
    kubectl.run("delete pvc -l app=db --timeout=90s")?;
    eventually("the volumes are gone", WAIT_TIMEOUT, || {
        let left = kubectl.run("get pv --no-headers")?;
        ensure!(left.is_empty(), "{left}");
        Ok(())
    })
}
