//! `chaos operator`: a model of an operator, who runs Xebec's commands in wrong orders, twice, and on machines that are damaged or down.
//!
//! `plan` draws the steps from a seed, and `advice` adds those that a failure recommends. `site` performs each on machines with systemd,
//! and `observe` then reads their `state`. `rules` checks the step by the states before and after it, and by the `memory` of earlier steps.
//! `status` then probes the clusters. Only it, `site` and `observe` do I/O.

mod advice;
mod memory;
mod observe;
mod plan;
mod rules;
mod site;
mod state;
mod status;
mod step;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use jiff::Timestamp;
use testbed::eventually;

use memory::Memory;
use site::Site;
use state::{Exit, Machine, Outcome, Transition};
use step::{Action, Step};

/// How long controllers are given to answer an undo with a deletion.
const REACTION_TIME: Duration = Duration::from_secs(5);

#[derive(Args)]
pub struct OperatorArgs {
    /// The binary under test [default: the xebec beside this program].
    #[arg(long)]
    program: Option<PathBuf>,
    /// The seed of the first sequence [default: a new one].
    #[arg(long)]
    seed: Option<u64>,
    /// The number of steps of a sequence, without those that follow advice.
    #[arg(long, default_value_t = 25)]
    steps: usize,
    /// Go on with the following seeds, each on new machines, until this time has passed.
    #[arg(long, default_value_t = 0)]
    minutes: u64,
    /// Fail only for a violation of this rule.
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=6))]
    rule: Option<u8>,
    /// Leave out rule 6, whose probe starts a pod after each step.
    #[arg(long, conflicts_with = "rule")]
    no_probe: bool,
    /// How long to wait for a command before interrupting it, and then for the state that it has promised.
    #[arg(long, default_value_t = 75)]
    timeout_seconds: u64,
    /// Only print the steps of the seed.
    #[arg(long)]
    dry_run: bool,
    /// Run only this fixed sequence.
    #[arg(long, value_enum, conflicts_with_all = ["seed", "steps"])]
    detour: Option<plan::Detour>,
}

impl OperatorArgs {
    fn plan(&self, seed: u64) -> Vec<Step> {
        self.detour.map_or_else(|| plan::draw(seed, self.steps), plan::Detour::alone)
    }
}

pub fn run(args: &OperatorArgs) -> Result<()> {
    let mut seed = args.seed.unwrap_or_else(|| Timestamp::now().as_millisecond().unsigned_abs());
    if args.dry_run {
        for step in args.plan(seed) {
            println!("{step}");
        }
        return Ok(());
    }
    let programs = site::programs(&args.program.clone().map_or_else(testbed::binary, Ok)?)?;
    let start = Instant::now();
    let mut failed = Vec::new();
    loop {
        println!("seed {seed}");
        match run_seed(args, seed, programs.path()) {
            Ok(()) => println!("seed {seed} has passed"),
            Err(error) => {
                println!("seed {seed} has failed: {error:#}");
                failed.push(seed);
            }
        }
        if start.elapsed().as_secs() >= args.minutes * 60 {
            ensure!(failed.is_empty(), "these seeds have failed: {failed:?}");
            return Ok(());
        }
        seed = seed.wrapping_add(1);
    }
}

fn run_seed(args: &OperatorArgs, seed: u64, programs: &Path) -> Result<()> {
    let steps = args.plan(seed);
    let machines = steps.iter().map(Step::machines_needed).max().context("--steps must be at least 1")?;
    let site = Site::boot(programs, machines, Duration::from_secs(args.timeout_seconds))?;
    let mut operator = Operator { state: observe::all(&site)?, site, memory: Memory::default(), rule: args.rule };
    let has_probe = !args.no_probe && args.rule.is_none_or(|only| only == status::RULE);
    for (number, step) in (1..).zip(&steps) {
        let outcome = operator.take(number, step)?;
        ensure!(number > 1 || outcome.exit == Exit::Success, "the first master was not installed");
        if outcome.exit == Exit::Failure {
            for advised in advice::steps(step, &outcome.printed, &operator.state) {
                operator.take(number, &advised)?;
            }
        }
        // The probe's writes would be part of what is undone next.
        if has_probe && !matches!(step.action, Action::Mistake(_)) {
            let checked = status::check(&operator.site, &operator.state);
            checked.with_context(|| format!("step {number} ({step}) violates rule {}", status::RULE))?;
            operator.state = observe::all(&operator.site)?;
        }
    }
    Ok(())
}

struct Operator {
    site: Site,
    state: Vec<Machine>,
    memory: Memory,
    rule: Option<u8>,
}

impl Operator {
    /// Performs a step, and waits until the rules hold.
    fn take(&mut self, number: usize, step: &Step) -> Result<Outcome> {
        if step.action.needs_credentials()
            && let Some(view) = &self.state[step.machine].view
        {
            self.site.issue_credentials(step.machine, &view.accepted)?;
            let mut now = observe::all(&self.site)?;
            for (machine, now) in self.state.iter_mut().zip(&mut now) {
                machine.view = now.view.take();
            }
        }
        let start = Instant::now();
        let outcome = self.site.perform(step)?;
        println!("{number:3}. {step}: {:?} after {:.0?}", outcome.exit, start.elapsed());
        for line in outcome.printed.lines() {
            println!("       | {line}");
        }
        if matches!(step.action, Action::Undo { .. }) {
            std::thread::park_timeout(REACTION_TIME);
        }
        let deadline = Instant::now() + self.site.timeout;
        let (after, violations) = eventually("the machines can be observed", self.site.timeout * 2, || {
            let after = observe::all(&self.site)?;
            let transition = Transition { step, outcome: &outcome, before: &self.state, after: &after };
            let violations = rules::violations(&transition, &self.memory);
            ensure!(violations.is_empty() || Instant::now() > deadline);
            Ok((after, violations))
        })?;
        if let Some((rule, why)) = violations.iter().find(|(rule, _)| self.rule.is_none_or(|only| only == *rule)) {
            println!("before: {:?}\nafter: {after:?}", self.state);
            bail!("step {number} ({step}) violates rule {rule}: {why}");
        }
        self.memory.record(&Transition { step, outcome: &outcome, before: &self.state, after: &after });
        self.state = after;
        Ok(outcome)
    }
}
