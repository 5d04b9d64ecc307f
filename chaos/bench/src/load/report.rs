//! Prints the resource usage of a benchmark's steps as a table, and finds the steps in which a server uses more than the first server.

use clap::ValueEnum;
use comfy_table::Table;
use comfy_table::presets::ASCII_MARKDOWN;

use crate::store::report::{median, row};

/// The role of a benchmark step, which decides how its result is compared and added up.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Role {
    #[default]
    Plain,
    /// A benchmark step in which the controllers' amount of work depends on timing. It is checked for regressions only as part of the total
    /// of all steps.
    Varying,
    /// A benchmark step in which no client does anything. It is checked for regressions only as part of the total of all steps.
    Idle,
    /// A step that makes `count` writes of one kind. A real day has `daily` writes of that kind.
    Writes { count: usize, daily: usize },
}

/// The resource usage of one step, summed over all processes of the control plane.
#[derive(Clone, Debug, Default)]
pub struct Step {
    pub name: String,
    pub role: Role,
    pub seconds: f64,
    pub cpu_seconds: f64,
    pub written_mb: f64,
    /// Anonymous memory at the end of the step, in MB.
    pub anonymous_mb: f64,
    pub million_instructions: f64,
}

#[derive(Clone, Copy, ValueEnum)]
pub enum Cost {
    Cpu,
    Written,
    Memory,
    #[value(skip)]
    Instructions,
}

#[derive(Clone, Copy)]
pub struct Tolerance {
    pub percent: u16,
    pub noise_mb: f64,
}

impl Cost {
    fn name(self) -> &'static str {
        match self {
            Self::Cpu => "CPU s",
            Self::Written => "written MB",
            Self::Memory => "anonymous MB",
            Self::Instructions => "million instructions",
        }
    }

    fn of(self, step: &Step) -> f64 {
        match self {
            Self::Cpu => step.cpu_seconds,
            Self::Written => step.written_mb,
            Self::Memory => step.anonymous_mb,
            Self::Instructions => step.million_instructions,
        }
    }

    /// Returns the largest increase of this cost that never counts as a regression. Some noise is expected, because CPU time is counted in
    /// coarse clock ticks and the server's periodic work may fall into any step.
    fn noise(self, tolerance: Tolerance) -> f64 {
        match self {
            Self::Cpu => 0.2,
            Self::Written => tolerance.noise_mb,
            Self::Memory => 16.0,
            Self::Instructions => 10.0,
        }
    }
}

/// The results of all rounds for one server.
pub struct Run {
    pub server: String,
    rounds: Vec<Vec<Step>>,
}

impl Run {
    pub fn new(server: &str) -> Self {
        Self { server: server.into(), rounds: Vec::new() }
    }

    pub fn add(&mut self, mut steps: Vec<Step>) {
        let sum = |of: fn(&Step) -> f64| steps.iter().map(of).sum();
        let total = Step {
            name: "all steps".into(),
            role: Role::Plain,
            seconds: sum(|step| step.seconds),
            cpu_seconds: sum(|step| step.cpu_seconds),
            written_mb: sum(|step| step.written_mb),
            anonymous_mb: steps.last().map_or(0.0, |step| step.anonymous_mb),
            million_instructions: sum(|step| step.million_instructions),
        };
        steps.push(total);
        self.rounds.push(steps);
    }

    /// Returns the benchmark's steps, each with the medians of its measurements over all rounds.
    pub fn medians(&self) -> Vec<Step> {
        let medians = self.rounds[0].iter().enumerate().map(|(at, first)| {
            let middle = |of: fn(&Step) -> f64| median(self.rounds.iter().map(|round| of(&round[at])));
            Step {
                seconds: middle(|step| step.seconds),
                cpu_seconds: middle(|step| step.cpu_seconds),
                written_mb: middle(|step| step.written_mb),
                anonymous_mb: middle(|step| step.anonymous_mb),
                million_instructions: middle(|step| step.million_instructions),
                ..first.clone()
            }
        });
        medians.collect()
    }
}

pub fn print(runs: &[Run], costs: &[Cost]) {
    let mut table = Table::new();
    table.load_preset(ASCII_MARKDOWN);
    let names = costs.iter().map(|cost| cost.name());
    table.set_header(["", "server", "s"].into_iter().chain(names).collect::<Vec<_>>());
    let medians: Vec<_> = runs.iter().map(Run::medians).collect();
    for at in 0..medians[0].len() {
        for (run, steps) in runs.iter().zip(&medians) {
            let step = &steps[at];
            let costs = costs.iter().map(|cost| format!("{:.2}", cost.of(step)));
            let first = [run.server.clone(), format!("{:.1}", step.seconds)];
            table.add_row(row(&step.name, first.into_iter().chain(costs)));
        }
    }
    println!("{table}");
}

/// Compares each server with the first one, and returns a line of text for each benchmark step and resource whose usage is higher by more
/// than the tolerance.
pub fn regressions(runs: &[Run], costs: &[Cost], tolerance: Tolerance) -> Vec<String> {
    let (first, mut lines) = (runs[0].medians(), Vec::new());
    for run in &runs[1..] {
        for (old, step) in first.iter().zip(run.medians()) {
            if matches!(step.role, Role::Varying | Role::Idle) {
                continue;
            }
            for cost in costs {
                let (before, now) = (cost.of(old), cost.of(&step));
                let allowed = before * f64::from(tolerance.percent) / 100.0;
                if now - before > allowed.max(cost.noise(tolerance)) {
                    let (server, name, cost) = (&run.server, &step.name, cost.name());
                    lines.push(format!("{server}, {name}: {now:.1} {cost}, up from {before:.1}"));
                }
            }
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(role: Role, rounds: [f64; 3]) -> Run {
        let mut run = Run::new("new");
        for cost in rounds {
            run.add(vec![Step {
                name: "lists".into(),
                role,
                cpu_seconds: cost,
                written_mb: cost,
                million_instructions: cost,
                ..Step::default()
            }]);
        }
        run
    }

    fn compare(role: Role, cost: Cost, before: f64, now: [f64; 3]) -> Vec<String> {
        let tolerance = Tolerance { percent: 20, noise_mb: 4.0 };
        regressions(&[run(role, [before; 3]), run(role, now)], &[cost], tolerance)
    }

    #[test]
    fn benchmark_reports_a_regression_only_if_the_median_cost_exceeds_tolerance_and_noise() {
        for (cost, before, now, expected) in [
            (Cost::Cpu, 10.0, [11.0, 30.0, 11.0], None),
            (Cost::Cpu, 0.1, [0.2; 3], None),
            (Cost::Cpu, 10.0, [13.0, 9.0, 13.0], Some("new, lists: 13.0 CPU s, up from 10.0")),
            (Cost::Written, 10.0, [13.0; 3], None),
            (Cost::Written, 10.0, [15.0; 3], Some("new, lists: 15.0 written MB, up from 10.0")),
            (Cost::Instructions, 100.0, [119.0; 3], None),
            (Cost::Instructions, 100.0, [121.0; 3], Some("new, lists: 121.0 million instructions, up from 100.0")),
        ] {
            let found = compare(Role::Plain, cost, before, now);
            assert_eq!(found.first().map(String::as_str), expected);
        }
    }

    #[test]
    fn timing_dependent_benchmark_step_is_checked_for_regressions_only_as_part_of_the_total() {
        assert_eq!(compare(Role::Varying, Cost::Cpu, 10.0, [13.0; 3]), ["new, all steps: 13.0 CPU s, up from 10.0"]);
    }
}
