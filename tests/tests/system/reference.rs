//! The reference cluster test. It runs real programs and their clients on five machines, while it performs a sequence of administrative
//! steps and faults. Needs root.
//!
//! Each step declares which parts of the cluster it is expected to interrupt. Any other disruption that a client, a pod, a node or a log
//! shows fails the run. So does an `xebec status` that disagrees with the testbed's probe.

mod clients;
mod findings;
mod full_node;
mod gitops;
mod monitoring;
mod programs;
pub mod short;
mod site;
mod state;
mod steps;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tests::eventually;
use tests::probe::{Prober, violations};

use clients::Clients;
use findings::Incident;
use programs::Programs;
use site::{Site, version};
use state::State;
use steps::Step;

/// The timeout for starting the pods of a full node on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(420);

pub struct Settings {
    /// The binary under test.
    pub build: PathBuf,
    /// The released `xebec` binary with which the cluster is first installed, before it is upgraded. If it is `None`, the cluster starts
    /// with `build`, the binary under test.
    pub release: Option<PathBuf>,
    /// A folder with additional programs to run in the cluster, as image archives (`*.tar`) and manifests (`*.yaml`).
    pub further_programs: Option<PathBuf>,
    /// How long the test keeps repeating its steps, which are operator actions and faults. Each step runs at least once.
    pub duration: Duration,
}

impl Settings {
    /// Returns the path of the binary that is first installed on the machines. It is the released binary if one is given, and otherwise the
    /// binary under test.
    fn first(&self) -> &Path {
        self.release.as_ref().unwrap_or(&self.build)
    }
}

struct Reference {
    prober: Prober,
    clients: Clients,
    programs: Programs,
    site: Site,
    /// The state of the reference cluster's nodes and pods after the last test step.
    state: State,
    findings: Vec<String>,
}

pub fn run(settings: &Settings) -> Result<()> {
    let start = Instant::now();
    let mut reference = Reference::start(settings)?;
    println!("==> The programs run after {:.0?}", start.elapsed());
    let (start, round) = (Instant::now(), steps::round());
    let further = round.iter().cycle();
    let further = further.take_while(|_| start.elapsed() < settings.duration);
    let mut opening = Vec::new();
    if version(settings.first())? != version(&settings.build)? {
        opening = steps::upgrades();
    }
    opening.extend(steps::opening());
    let mut steps = opening.iter().chain(&round).chain(further);
    if let Err(error) = steps.try_for_each(|step| reference.take(step)) {
        reference.findings.push(format!("{error:#}"));
    }
    reference.findings.extend(violations(&reference.prober.end()?));
    let findings = &reference.findings;
    ensure!(findings.is_empty(), "{}", findings.join("\n"));
    Ok(())
}

impl Reference {
    fn start(settings: &Settings) -> Result<Self> {
        let site = Site::start(settings)?;
        let mut programs = Programs::install(&site, settings)?;
        eventually("all pods are ready", TIMEOUT, || State::settled(&site.kubectl))?;
        programs.work(&site)?;
        let clients = Clients::start(&site)?;
        clients.wait_until_served()?;
        // A client may have come before its Service's address.
        clients.take_incidents();
        let prober = Prober::start(site.probe(&settings.build)?);
        Ok(Self { state: State::settled(&site.kubectl)?, findings: Vec::new(), prober, clients, programs, site })
    }

    /// Runs one step of the test, and waits for the cluster to recover from it. Returns an error only if the step's action fails or the
    /// cluster does not recover. Other problems are collected in `findings`, so that one run shows them all.
    fn take(&mut self, step: &Step) -> Result<()> {
        let start = Instant::now();
        println!("==> {}", step.name);
        self.prober.set_healed(false);
        let recovered = (step.action)(&mut self.site).and_then(|()| self.recover());
        let mut incidents = self.clients.take_incidents();
        incidents.extend(self.site.logged_errors()?);
        if let Ok(state) = &recovered {
            incidents.extend(state.changes_since(&self.state));
        }
        let found = findings::unexplained(&incidents, &step.interrupts);
        println!("    {:.0?}, {} incidents, {} findings", start.elapsed(), incidents.len(), found.len());
        for Incident { subject, what, .. } in incidents.iter().filter(|_| !found.is_empty()) {
            eprintln!("incident: {subject}: {what}");
        }
        for finding in found {
            println!("    {finding}");
            self.findings.push(format!("{}: {finding}", step.name));
        }
        self.state = recovered.context(step.name.clone())?;
        Ok(())
    }

    fn recover(&mut self) -> Result<State> {
        let site = &self.site;
        let settled = || eventually("all pods are ready", TIMEOUT, || State::settled(&site.kubectl));
        site.wait_until_healthy()?;
        settled()?;
        self.prober.set_healed(true);
        self.clients.wait_until_served()?;
        self.programs.work(site)?;
        self.clients.wait_until_served()?;
        eventually("the probe has a verdict", TIMEOUT, || self.prober.verdict().context("it needs more samples"))?;
        settled()
    }
}
