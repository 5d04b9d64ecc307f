//! Prints the store benchmark's results, as medians over all rounds, in a table that can be pasted into the docs unchanged.

use std::time::Duration;

use comfy_table::{Cell, CellAlignment, Table, presets::ASCII_MARKDOWN};

use super::churn::Churn;
use super::load::Sample;

/// The median results of one benchmark case on one server.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Summary {
    /// The throughput, in operations per second.
    pub rate: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    /// The server's CPU time per operation, in microseconds.
    pub cpu_micros: Option<f64>,
}

impl Summary {
    /// Computes the medians over `rounds`, which must not be empty.
    pub fn of(rounds: &[Sample]) -> Self {
        let percentile = |q: f64| median(rounds.iter().map(|s| s.latency.value_at_quantile(q) as f64 / 1000.0));
        let cpu: Option<Vec<f64>> =
            rounds.iter().map(|s| Some(s.cpu?.as_secs_f64() * 1e6 / s.count.max(1) as f64)).collect();
        Self {
            rate: median(rounds.iter().map(|s| s.count as f64 / s.elapsed.as_secs_f64())),
            p50_ms: percentile(0.5),
            p99_ms: percentile(0.99),
            cpu_micros: cpu.map(|cpu| median(cpu.into_iter())),
        }
    }
}

pub fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    match values.len() {
        0 => f64::NAN,
        n if n % 2 == 1 => values[n / 2],
        n => f64::midpoint(values[n / 2 - 1], values[n / 2]),
    }
}

pub fn table<const N: usize>(header: [&str; N]) -> Table {
    let mut table = Table::new();
    table.load_preset(ASCII_MARKDOWN);
    table.set_header(header);
    table
}

pub fn row(name: &str, cells: impl IntoIterator<Item = String>) -> Vec<Cell> {
    let cells = cells.into_iter().map(|text| Cell::new(text).set_alignment(CellAlignment::Right));
    [Cell::new(name)].into_iter().chain(cells).collect()
}

/// Prints the benchmark results as a table. For each case it shows the results of every server, and their ratios to those of the first
/// server.
pub fn print_cases(results: &[(String, Vec<(String, Summary)>)]) {
    let mut table = table(["", "server", "per s", "p50 ms", "p99 ms", "CPU µs each", "rate", "p99", "per CPU second"]);
    for (case, servers) in results {
        let Some((_, base)) = servers.first() else {
            continue;
        };
        for (number, (server, summary)) in servers.iter().enumerate() {
            let times = |ratio: Option<f64>| match ratio {
                Some(ratio) if number > 0 => format!("{ratio:.2}x"),
                _ => String::new(),
            };
            let cpu = base.cpu_micros.zip(summary.cpu_micros);
            let cells = [
                server.clone(),
                format!("{:.0}", summary.rate),
                format!("{:.2}", summary.p50_ms),
                format!("{:.2}", summary.p99_ms),
                summary.cpu_micros.map_or(String::new(), |cpu| format!("{cpu:.1}")),
                times(Some(summary.rate / base.rate)),
                times(Some(summary.p99_ms / base.p99_ms)),
                times(cpu.map(|(theirs, ours)| theirs / ours)),
            ];
            table.add_row(row(case, cells));
        }
    }
    println!("{table}");
}

/// The resource usage of a server's processes at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Footprint {
    pub resident_bytes: u64,
    /// The CPU usage, as a fraction of one core.
    pub cpu: f64,
}

pub fn print_footprints(what: &str, servers: &[(String, Footprint)]) {
    let mut table = table([what, "resident MB", "CPU, % of a core"]);
    for (server, footprint) in servers {
        let cells = [format!("{:.1}", footprint.resident_bytes as f64 / 1e6), format!("{:.2}", footprint.cpu * 100.0)];
        table.add_row(row(server, cells));
    }
    println!("{table}");
}

pub fn print_churn(servers: &[(String, Churn)]) {
    let mut table = table([
        "churn",
        "updates",
        "per s",
        "stall ms",
        "slowest ms",
        "live MB",
        "history MB",
        "largest MB",
        "largest / (live + history)",
        "at the end MB",
    ]);
    let mb = |bytes: u64| format!("{:.1}", bytes as f64 / 1e6);
    let ms = |time: Duration| format!("{:.0}", time.as_secs_f64() * 1000.0);
    for (server, churn) in servers {
        let cells = [
            churn.updates.to_string(),
            format!("{:.0}", churn.updates as f64 / churn.elapsed.as_secs_f64()),
            ms(churn.stall),
            ms(churn.slowest),
            mb(churn.live),
            mb(churn.history),
            mb(churn.largest),
            format!("{:.2}", churn.largest as f64 / (churn.live + churn.history) as f64),
            mb(churn.last),
        ];
        table.add_row(row(server, cells));
    }
    println!("{table}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_is_the_middle_value_or_the_mean_of_the_two_middle_values() {
        let check = |values: &[f64], expect: f64| {
            assert_eq!(median(values.iter().copied()), expect);
        };
        check(&[3.0, 1.0, 2.0], 2.0);
        check(&[4.0, 1.0], 2.5);
        check(&[7.0], 7.0);
    }
}
