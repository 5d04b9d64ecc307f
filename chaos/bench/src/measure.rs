//! Runs one measurement, in which many workers perform a fixed number of operations, and reports its results as one table row.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use comfy_table::{Cell, CellAlignment, Table, presets::UTF8_FULL_CONDENSED};
use hdrhistogram::Histogram;

use super::connection::Connection;
use super::cpu;

/// The resources that the server's processes have consumed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Used {
    pub cpu: Duration,
    /// Bytes written to disk.
    pub written: u64,
}

/// The result of one measurement.
#[derive(Clone, Debug)]
pub struct Row {
    pub name: &'static str,
    pub operations: usize,
    pub elapsed: Duration,
    pub used: Option<Used>,
    pub latency: Option<Histogram<u64>>,
    /// The reference values, usually upstream's on a similar machine: operations per second, and CPU milliseconds per operation. A value is
    /// 0 if unknown.
    pub reference: (f64, f64),
}

impl Row {
    pub fn rate(&self) -> f64 {
        self.operations as f64 / self.elapsed.as_secs_f64()
    }

    /// Milliseconds of the server's CPU time per operation.
    pub fn cpu_ms(&self) -> Option<f64> {
        Some(self.used?.cpu.as_secs_f64() * 1000.0 / self.operations.max(1) as f64)
    }

    /// Kilobytes that the server has written to disk per operation.
    pub fn written_kb(&self) -> Option<f64> {
        Some(self.used?.written as f64 / 1000.0 / self.operations.max(1) as f64)
    }

    /// Returns the latency at the given quantile, in milliseconds.
    pub fn latency_ms(&self, quantile: f64) -> Option<f64> {
        Some(self.latency.as_ref()?.value_at_quantile(quantile) as f64 / 1000.0)
    }

    /// Merges the results of another run of the same measurement into this row.
    pub fn include(&mut self, other: Row) -> Result<()> {
        self.operations += other.operations;
        self.elapsed += other.elapsed;
        self.used = self
            .used
            .zip(other.used)
            .map(|(ours, more)| Used { cpu: ours.cpu + more.cpu, written: ours.written + more.written });
        if let (Some(latency), Some(more)) = (&mut self.latency, other.latency) {
            latency.add(more)?;
        }
        Ok(())
    }
}

/// Calls `operation` once for each number in `0..operations`, from `workers` concurrent tasks that share the connections. Returns a
/// histogram of the latencies in microseconds.
pub async fn run_all<F, Fut>(
    connections: &[Connection],
    workers: usize,
    operations: usize,
    operation: F,
) -> Result<Histogram<u64>>
where
    F: Fn(Connection, usize) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<()>> + Send,
{
    let next = Arc::new(AtomicUsize::new(0));
    let operation = Arc::new(operation);
    let tasks: Vec<_> = (0..workers)
        .map(|worker| {
            let connection = connections[worker % connections.len()].clone();
            let (next, operation) = (next.clone(), operation.clone());
            tokio::spawn(async move {
                let mut latency = Histogram::<u64>::new(3)?;
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= operations {
                        return anyhow::Ok(latency);
                    }
                    let start = Instant::now();
                    operation(connection.clone(), number).await?;
                    latency.record(start.elapsed().as_micros() as u64)?;
                }
            })
        })
        .collect();
    let mut latency = Histogram::<u64>::new(3)?;
    for task in tasks {
        latency.add(task.await??)?;
    }
    Ok(latency)
}

/// Runs `work`, and returns its result, its duration and the resources that the server consumed meanwhile.
pub async fn timed<T>(pids: &[u32], work: impl Future<Output = Result<T>>) -> Result<(T, Duration, Option<Used>)> {
    let (cpu, written) = (cpu::cpu_time(pids)?, cpu::written(pids)?);
    let start = Instant::now();
    let value = work.await?;
    let elapsed = start.elapsed();
    let used = Used { cpu: cpu::cpu_time(pids)?.saturating_sub(cpu), written: cpu::written(pids)? - written };
    Ok((value, elapsed, (!pids.is_empty()).then_some(used)))
}

/// Returns a reference result that a benchmark is compared with, or `None` if it is 0, which stands for unknown.
fn known(value: f64) -> Option<f64> {
    Some(value).filter(|f| *f > 0.0)
}

/// Prints `rows` as a table, together with the description `setting` of the benchmark's setup. `reference` is the heading for the reference
/// results with which each row is compared.
pub fn print(setting: &str, reference: &str, rows: &[Row]) {
    let mut table = Table::new();
    table.load_preset(UTF8_FULL_CONDENSED);
    table.set_header([
        "",
        "ops",
        "ops/s",
        "p50 ms",
        "p99 ms",
        "CPU ms/op",
        "written KB/op",
        &format!("{reference} ops/s"),
        "rate",
        "ops per CPU",
    ]);
    for row in rows {
        let percentile = |q: f64| row.latency_ms(q).map(|ms| format!("{ms:.2}")).unwrap_or_default();
        let ratio = |ours: Option<f64>| ours.map(|r| format!("{r:.2}x")).unwrap_or_default();
        let cells = [
            row.operations.to_string(),
            format!("{:.0}", row.rate()),
            percentile(0.5),
            percentile(0.99),
            row.cpu_ms().map(|ms| format!("{ms:.3}")).unwrap_or_default(),
            row.written_kb().map(|kb| format!("{kb:.1}")).unwrap_or_default(),
            known(row.reference.0).map(|rate| format!("{rate:.0}")).unwrap_or_default(),
            ratio(known(row.reference.0).map(|rate| row.rate() / rate)),
            ratio(known(row.reference.1).zip(row.cpu_ms()).map(|(theirs, ours)| theirs / ours)),
        ];
        let cells = cells.map(|text| Cell::new(text).set_alignment(CellAlignment::Right));
        table.add_row([Cell::new(row.name)].into_iter().chain(cells));
    }
    println!("{setting}\n{table}");
}
