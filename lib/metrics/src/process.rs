//! The metrics of the process, as every client library of Prometheus has them.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::Kind::{Counter, Gauge};
use crate::Page;

static PANICS: AtomicU64 = AtomicU64::new(0);

/// Adds one to `xebec_panics_total`. It takes no lock, so a panic hook may call it.
pub fn count_panic() {
    PANICS.fetch_add(1, Ordering::Relaxed);
}

/// How often this process has panicked.
pub fn panics() -> u64 {
    PANICS.load(Ordering::Relaxed)
}

impl Page {
    /// Writes the number of asynchronous tasks as `go_goroutines`, the name that dashboards read.
    pub fn tasks(&mut self, count: usize) {
        self.single("go_goroutines", Gauge, "Asynchronous tasks", &[], count as f64);
    }

    /// Adds the number of panics and, where `/proc` is available, the `process_*` metrics.
    #[rustfmt::skip]
    pub fn process(&mut self) {
        self.single("xebec_panics_total", Counter, "Panics of the process", &[], panics() as f64);
        let Some(process) = Process::read() else { return };
        for (name, kind, help, value) in [
            ("process_cpu_seconds_total", Counter, "CPU time of the process", process.cpu_seconds),
            ("process_start_time_seconds", Gauge, "Start of the process since 1970", process.start_seconds),
            ("process_resident_memory_bytes", Gauge, "Resident memory", process.resident as f64),
            ("process_virtual_memory_bytes", Gauge, "Virtual memory", process.virtual_memory as f64),
            ("process_open_fds", Gauge, "Open files", process.open_files as f64),
            ("process_max_fds", Gauge, "Limit of open files", process.max_files as f64),
        ] {
            self.single(name, kind, help, &[], value);
        }
    }
}

struct Process {
    cpu_seconds: f64,
    start_seconds: f64,
    resident: u64,
    virtual_memory: u64,
    open_files: u64,
    max_files: u64,
}

impl Process {
    fn read() -> Option<Self> {
        /// The number of clock ticks per second in which Linux reports times to programs (`USER_HZ`).
        const TICKS_PER_SECOND: f64 = 100.0;
        let file = |name: &str| std::fs::read_to_string(format!("/proc/{name}")).ok();
        let stat = file("self/stat")?;
        // The program's name, in parentheses, may hold anything.
        let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        let ticks = |at: usize| fields.get(at)?.parse::<f64>().ok();
        let status = file("self/status")?;
        let kilobytes = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name))?;
            line.split_whitespace().next()?.parse::<u64>().ok()
        };
        let boot = file("stat")?;
        let boot = boot.lines().find_map(|line| line.strip_prefix("btime "))?;
        let limits = file("self/limits")?;
        let limit = limits.lines().find_map(|line| line.strip_prefix("Max open files"))?;
        Some(Self {
            cpu_seconds: (ticks(11)? + ticks(12)?) / TICKS_PER_SECOND,
            start_seconds: boot.parse::<f64>().ok()? + ticks(19)? / TICKS_PER_SECOND,
            resident: kilobytes("VmRSS:")? * 1024,
            virtual_memory: kilobytes("VmSize:")? * 1024,
            open_files: std::fs::read_dir("/proc/self/fd").ok()?.count() as u64,
            max_files: limit.split_whitespace().next()?.parse().ok()?,
        })
    }
}
