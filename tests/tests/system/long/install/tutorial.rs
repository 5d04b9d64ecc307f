//! Runs the commands of the tutorial, taken from its own text, on three fresh machines.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{FreshMachine, Network, bare, block, contains, eventually, from_conda, nothing_left_out};

use crate::packages::Packages;

const PAGE: &str = "docs/tutorial.md";
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);

#[derive(Default)]
struct Reader {
    first_address: String,
    token: String,
    run: BTreeSet<String>,
}

impl Reader {
    fn step(&mut self, machine: &FreshMachine, heading: &str) -> Result<String> {
        let lines = block(PAGE, heading, 0)?;
        self.run.extend(lines.iter().map(|line| bare(line)));
        let script = lines.join("\n").replace("K10…", &self.token);
        let output = machine.run(&script.replace("192.0.2.11", &self.first_address))?;
        println!("$ {script}\n{output}");
        Ok(output)
    }
}

/// The index of the master that `xebec status` shows as the leader.
fn leader(status: &str) -> Result<usize> {
    let leads = |index: &usize| {
        let row = [format!("master-{}", index + 1), "leader".to_owned()];
        let mut lines = status.lines();
        lines.any(|line| line.split_whitespace().take(2).eq(row.iter().map(String::as_str)))
    };
    let found = (0..3).find(leads);
    found.with_context(|| format!("no leader in:\n{status}"))
}

#[test]
fn following_the_tutorial_gives_a_cluster_whose_volume_survives_killing_the_leader() -> Result<()> {
    let Some(conda) = from_conda() else {
        tests::skip::because("helm is not installed");
        return Ok(());
    };
    let packages = Packages::get()?;
    let network = Network::new()?;
    let mut reader = Reader::default();
    let mut masters = Vec::new();
    for number in 1..=3 {
        let machine = FreshMachine::boot(network.host(10 + number)?, &format!("master-{number}"))?;
        machine.give(&packages.file("xebec-bundle-*")?)?;
        reader.step(&machine, "1. Install the packages")?;
        masters.push(machine);
    }
    let first = &masters[0];
    first.give(&conda.join("bin/helm"))?;
    first.run("mv helm /usr/local/bin")?;
    reader.first_address = first.host.address.to_string();

    let output = reader.step(first, "2. Start the first master")?;
    let token = output.lines().find(|line| line.starts_with("K10"));
    reader.token = token.context("no token was printed")?.to_owned();
    for master in &masters[1..] {
        reader.step(master, "3. Join two more")?;
    }
    let killed = leader(&reader.step(first, "4. Look at the cluster")?)?;
    contains(&reader.step(first, "5. Install a chart")?, "Bound")?;
    reader.step(&masters[killed], "6. Kill the leader")?;
    let survivor = &masters[(killed + 1) % 3];
    let page = reader.step(survivor, "7. Keep working")?;
    ensure!(page.matches("started at").count() == 2, "{page}");
    eventually("the killed master is back", RECOVERY_TIMEOUT, || masters[killed].run("xebec status --check api"))?;
    ensure!(leader(&survivor.run("xebec status")?)? != killed);
    nothing_left_out(&[PAGE], &reader.run)
}
