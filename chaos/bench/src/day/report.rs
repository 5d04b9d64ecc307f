//! The results of the `day` benchmark: their table, and the regressions from one server to another.

use crate::store::report::{median, row, table};

/// The resource usage of one benchmark step, summed over all processes of the control plane.
pub struct Step {
    pub name: &'static str,
    pub cpu_seconds: f64,
    pub written_mb: f64,
    /// Anonymous memory at the end of the step, in MB.
    pub anonymous_mb: f64,
}

struct Cost {
    name: &'static str,
    of: fn(&Step) -> f64,
    /// The smallest difference that counts as a regression. Clock ticks are coarse, and a flush may fall into either of two steps.
    noise: f64,
}

const COSTS: [Cost; 3] = [
    Cost {
        name: "CPU s",
        of: |step| step.cpu_seconds,
        noise: 0.2,
    },
    Cost {
        name: "written MB",
        of: |step| step.written_mb,
        noise: 32.0,
    },
    Cost {
        name: "anonymous MB",
        of: |step| step.anonymous_mb,
        noise: 16.0,
    },
];

/// The results of all rounds for one server.
pub struct Run {
    server: String,
    rounds: Vec<Vec<Step>>,
}

impl Run {
    pub fn new(server: &str) -> Self {
        Self {
            server: server.into(),
            rounds: Vec::new(),
        }
    }

    pub fn add(&mut self, mut steps: Vec<Step>) {
        steps.push(Step {
            name: "the whole day",
            cpu_seconds: steps.iter().map(|step| step.cpu_seconds).sum(),
            written_mb: steps.iter().map(|step| step.written_mb).sum(),
            anonymous_mb: steps.last().map_or(0.0, |step| step.anonymous_mb),
        });
        self.rounds.push(steps);
    }

    fn steps(&self) -> impl Iterator<Item = (usize, &str)> {
        self.rounds[0].iter().map(|step| step.name).enumerate()
    }

    fn median(&self, step: usize, cost: &Cost) -> f64 {
        median(self.rounds.iter().map(|round| (cost.of)(&round[step])))
    }
}

pub fn print(runs: &[Run]) {
    let [cpu, written, anonymous] = COSTS.map(|cost| cost.name);
    let mut table = table(["", "server", cpu, written, anonymous]);
    for (step, name) in runs[0].steps() {
        for run in runs {
            let costs = COSTS.map(|cost| format!("{:.2}", run.median(step, &cost)));
            table.add_row(row(name, [run.server.clone()].into_iter().chain(costs)));
        }
    }
    println!("{table}");
}

/// A line for each cost of a later server that exceeds the first server's by more than `percent`.
pub fn regressions(runs: &[Run], percent: u16) -> Vec<String> {
    let mut lines = Vec::new();
    for run in &runs[1..] {
        for (step, name) in run.steps() {
            for cost in &COSTS {
                let (before, now) = (runs[0].median(step, cost), run.median(step, cost));
                if now - before > cost.noise.max(before * f64::from(percent) / 100.0) {
                    lines.push(format!(
                        "{}, {name}: {now:.1} {}, up from {before:.1}",
                        run.server, cost.name
                    ));
                }
            }
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(rounds: [f64; 3]) -> Run {
        let mut run = Run::new("new");
        for cpu_seconds in rounds {
            run.add(vec![Step {
                name: "lists",
                cpu_seconds,
                written_mb: 1.0,
                anonymous_mb: 1.0,
            }]);
        }
        run
    }

    #[test]
    fn only_a_median_beyond_tolerance_and_noise_is_a_regression() {
        let compare = |before, now| regressions(&[run([before; 3]), run(now)], 20);
        assert!(compare(10.0, [11.0, 30.0, 11.0]).is_empty());
        assert!(compare(0.1, [0.2; 3]).is_empty());
        assert_eq!(
            compare(10.0, [13.0, 9.0, 13.0])[0],
            "new, lists: 13.0 CPU s, up from 10.0"
        );
    }
}
