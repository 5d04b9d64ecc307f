//! Runs commonly installed software that was not written for Xebec as pods, and kills the leader of the three masters while it runs. The
//! software is: an operator in Python (kopf), which a Helm chart installs with its CRD, its webhook and its hooks; an operator in Rust
//! (kube), which installs its own CRD in two versions; Prometheus; and PostgreSQL under Patroni. Needs root.

mod fleet;
mod harbor;
mod patroni;
mod prometheus;

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use tests::{Host, Kubectl, Machine, Network, from_conda, ready_nodes, run, token, xebec};

/// The timeout for each condition that these tests wait for. It is long enough for a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(180);

const NAMES: [&str; 3] = ["master-1", "master-2", "master-3"];

type Step = fn(&Kubectl) -> Result<()>;
type Software = (&'static str, Step, Step);

/// The third-party programs under test. Each has its name, a check that runs before the leading master is killed, and a check that runs
/// afterwards.
const SOFTWARE: [Software; 4] = [
    ("fleet", fleet::works, fleet::goes_on),
    ("harbor", harbor::works, harbor::goes_on),
    ("patroni", patroni::works, patroni::goes_on),
    ("prometheus", prometheus::works, prometheus::goes_on),
];

fn master(host: Host, name: &str, join: &[String]) -> Result<Machine> {
    let own = [format!("--advertise-address={}", host.address), "--disable-agent".to_owned()];
    Machine::start(host, "server", name, &[&own, join].concat())
}

#[test]
#[ignore = "slow"]
fn third_party_software_in_pods_keeps_working_when_the_leading_master_is_killed() -> Result<()> {
    if from_conda().is_none() {
        tests::skip::because("helm, Prometheus and PostgreSQL are not installed");
        return Ok(());
    }
    let network = Network::new()?;
    let first = master(network.host(10)?, NAMES[0], &[])?;
    let mut masters = vec![first];
    ready_nodes(&masters[0].kubectl()?, 0)?;
    let address = masters[0].host.address;
    let secret = |role: &str| token(&masters[0].kubeconfig(), &["create", role]);
    let flags = |flag: &str, secret: &str| {
        let server = format!("{flag}=https://{address}:6443");
        [server, format!("--token={}", secret.trim())]
    };
    let join = flags("--join", &secret("--role=server")?);
    let worker = flags("--server", &secret("--role=agent")?);
    for (last, name) in [(20, NAMES[1]), (30, NAMES[2])] {
        let mut next = master(network.host(last)?, name, &join)?;
        ready_nodes(&next.kubectl()?, 0)?;
        masters.push(next);
    }
    let _worker = Machine::start(network.host(11)?, "agent", "worker", &worker)?;
    ready_nodes(&masters[0].kubectl()?, 1)?;

    let members = xebec(&masters[0].kubeconfig(), &["member", "list"])?;
    let leads = |name: &&str| {
        let mut lines = members.lines();
        lines.any(|line| line.contains(*name) && line.contains(" leader "))
    };
    let leader = NAMES.iter().position(leads).context("nobody leads")?;
    masters.rotate_left(leader);
    let kubectls: Result<Vec<_>> = masters.iter_mut().map(Machine::kubectl).collect();
    let kubectls = kubectls?;
    all(|(name, works, _)| (name, works), &kubectls[..2])?;
    masters[0].kill()?;
    all(|(name, _, goes_on)| (name, goes_on), &kubectls[1..])
}

/// Runs one test step for each of the tested applications. `step` selects that step from an application's entry. The steps run
/// concurrently, because each spends most of its time waiting, and are distributed over `masters` round-robin.
fn all(step: fn(Software) -> (&'static str, Step), masters: &[Kubectl]) -> Result<()> {
    std::thread::scope(|scope| {
        let steps = SOFTWARE.map(step).into_iter().zip(masters.iter().cycle());
        let running: Vec<_> = steps.map(|((name, step), kubectl)| (name, scope.spawn(move || step(kubectl)))).collect();
        running.into_iter().try_for_each(|(name, running)| {
            let ended = running.join().map_err(|_| anyhow!("it panicked"));
            ended.flatten().context(name)
        })
    })
}

/// Returns the two directories of programs that are mounted from the node into containers: the Python installation, and the programs from
/// conda-forge.
fn programs() -> Result<(String, String)> {
    let prefix = "import sys; print(sys.base_prefix, end=\"\")";
    let python = run(Command::new("python3").args(["-c", prefix]), "")?.ok()?;
    let others = from_conda().context("not installed")?;
    Ok((python, others.display().to_string()))
}
