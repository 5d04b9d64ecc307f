//! Stores the results of the fleet benchmark in a file, and formats them as a table.

use std::fmt;
use std::path::Path;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::Size;
use crate::store::report::{row, table};

#[derive(Deserialize, Serialize)]
pub struct Run {
    pub server: String,
    pub masters: usize,
    pub size: Size,
    pub steps: Vec<Step>,
}

/// The measurements of one step. CPU time and memory are summed over all masters; the latencies are those of the probe client's writes.
#[derive(Clone, Default, Deserialize, Serialize)]
pub struct Step {
    pub name: String,
    pub seconds: f64,
    pub cpu_seconds: f64,
    pub resident_mb: f64,
    #[serde(default)]
    pub written_mb: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub retries: u64,
}

impl Run {
    pub fn label(&self) -> String {
        match self.masters {
            1 => self.server.clone(),
            masters => format!("{}, {masters} masters", self.server),
        }
    }

    pub fn step(&self, name: &str) -> Step {
        self.steps.iter().find(|step| step.name == name).cloned().unwrap_or_default()
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}: {:.1} s, CPU {:.1} s, {:.0} MB, {:.0} MB written, {} retries; another client's write: p50 {:.0} ms, p99 {:.0} ms",
            self.name,
            self.seconds,
            self.cpu_seconds,
            self.resident_mb,
            self.written_mb,
            self.retries,
            self.p50_ms,
            self.p99_ms
        )
    }
}

pub fn load(file: Option<&Path>) -> Result<Vec<Run>> {
    let Some(file) = file.filter(|file| file.exists()) else {
        return Ok(Vec::new());
    };
    serde_json::from_slice(&std::fs::read(file)?)
        .with_context(|| format!("--results: {} holds no results of a fleet", file.display()))
}

pub fn save(file: Option<&Path>, runs: &[Run]) -> Result<()> {
    if let Some(file) = file {
        std::fs::write(file, serde_json::to_vec_pretty(runs)?)?;
    }
    Ok(())
}

pub fn print(runs: &[Run]) {
    let mut table = table([
        "",
        "nodes",
        "pods",
        "create s (CPU)",
        "roll s (CPU)",
        "remove s (CPU)",
        "MB at rest",
        "MB afterwards",
        "write in roll, p50 / p99 ms",
    ]);
    for run in runs {
        let times = ["create", "roll", "remove"].map(|name| run.step(name));
        let mut cells = vec![run.size.nodes.to_string(), run.size.pods.to_string()];
        cells.extend(times.map(|step| format!("{:.1} ({:.1})", step.seconds, step.cpu_seconds)));
        cells.extend(["rest", "afterwards"].map(|name| format!("{:.0}", run.step(name).resident_mb)));
        let roll = run.step("roll");
        cells.push(format!("{:.0} / {:.0}", roll.p50_ms, roll.p99_ms));
        table.add_row(row(&run.label(), cells));
    }
    println!("{table}");
}
