//! The statistics of one cgroup, for cgroup v1 and v2. Times are in nanoseconds, sizes in bytes.
//!
//! A missing file means an unknown value: kernels differ in what they were built with.

use std::path::PathBuf;

use super::pressure::Pressure;
use crate::cgroups::{Cgroups, kill_below};

/// The smallest value of a cgroup limit that is treated as unlimited. cgroup v1 shows an unlimited limit as its largest number, rounded to
/// pages.
const UNLIMITED: u64 = 1 << 62;
/// The length of a tick in the CPU accounting of cgroup v1, in nanoseconds.
const TICK: u64 = 10_000_000;

/// A cgroup, by its path below the root of the tree.
#[derive(Debug, Clone)]
pub struct Group {
    pub path: String,
    cpuacct: PathBuf,
    cpu: PathBuf,
    memory: PathBuf,
    blkio: PathBuf,
    pids: PathBuf,
}

/// The CPU statistics of a cgroup: the CPU time used, the limits, and the throttling.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CpuStats {
    pub total: u64,
    pub user: u64,
    pub system: u64,
    /// The CPU quota in microseconds per period, or `None` without a limit.
    pub quota: Option<u64>,
    /// The CFS period in microseconds.
    pub period: u64,
    pub shares: u64,
    pub periods: u64,
    pub throttled_periods: u64,
    pub throttled: u64,
}

/// The memory statistics of a cgroup, broken down by use.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Memory {
    pub usage: u64,
    /// The memory in use, without the file cache that the kernel can drop at once.
    pub working_set: u64,
    pub rss: u64,
    pub cache: u64,
    pub swap: u64,
    /// The swap limit, which is known only with cgroup v2.
    pub swap_limit: Option<u64>,
    pub mapped_file: u64,
    pub page_faults: u64,
    pub major_page_faults: u64,
    pub limit: Option<u64>,
    /// The number of times that the memory limit was hit.
    pub limit_hits: u64,
    pub oom_kills: u64,
    pub max_usage: u64,
}

/// The reads and writes of a cgroup on one disk.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Disk {
    /// The disk's device number, as `MAJOR:MINOR`.
    pub number: String,
    pub read_bytes: u64,
    pub written_bytes: u64,
    pub reads: u64,
    pub writes: u64,
}

impl Group {
    pub fn new(cgroups: &Cgroups, path: String) -> Group {
        Group::at(path, |controller, path| cgroups.directory(controller, path))
    }

    fn at(path: String, directory: impl Fn(&str, &str) -> PathBuf) -> Group {
        Group {
            cpuacct: directory("cpuacct", &path),
            cpu: directory("cpu", &path),
            memory: directory("memory", &path),
            blkio: directory("blkio", &path),
            pids: directory("pids", &path),
            path,
        }
    }

    /// Returns the cgroup of the container or sandbox `id`. `self` must be the cgroup of its pod.
    pub fn container(&self, id: &str) -> Group {
        let name = if self.path.ends_with(".slice") { format!("cri-containerd-{id}.scope") } else { id.to_owned() };
        Group {
            path: format!("{}/{name}", self.path),
            cpuacct: self.cpuacct.join(&name),
            cpu: self.cpu.join(&name),
            memory: self.memory.join(&name),
            blkio: self.blkio.join(&name),
            pids: self.pids.join(&name),
        }
    }

    /// Returns the CPU time that this cgroup has used since its creation, in nanoseconds.
    pub fn cpu_time(&self) -> Option<u64> {
        number(&self.cpuacct.join("cpuacct.usage")).or_else(|| {
            let stat = Flat::read(&self.cpu.join("cpu.stat"))?;
            stat.find("usage_usec").map(|micros| micros * 1000)
        })
    }

    /// Returns the cgroup's CPU usage, throttling statistics and CPU limits.
    pub fn cpu_stats(&self) -> Option<CpuStats> {
        let total = self.cpu_time()?;
        let stat = Flat::read(&self.cpu.join("cpu.stat")).unwrap_or_default();
        let times = Flat::read(&self.cpuacct.join("cpuacct.stat"));
        let of = |name: &str, old: &str| match &times {
            Some(times) => times.get(old) * TICK,
            None => stat.get(name) * 1000,
        };
        let (quota, period, shares) = self.cpu_limits();
        Some(CpuStats {
            total,
            user: of("user_usec", "user"),
            system: of("system_usec", "system"),
            quota,
            period,
            shares,
            periods: stat.get("nr_periods"),
            throttled_periods: stat.get("nr_throttled"),
            throttled: match stat.find("throttled_usec") {
                Some(micros) => micros * 1000,
                None => stat.get("throttled_time"),
            },
        })
    }

    /// Returns the cgroup's CPU quota, CFS period and CPU shares.
    fn cpu_limits(&self) -> (Option<u64>, u64, u64) {
        if let Some(max) = text(&self.cpu.join("cpu.max")) {
            let (quota, period) = max.split_once(' ').unwrap_or((&max, ""));
            let weight = number(&self.cpu.join("cpu.weight")).unwrap_or(1).max(1);
            // The kernel's weights are 1 to 10000 where shares were 2 to 262144.
            let shares = 2 + (weight - 1) * 262_142 / 9999;
            return (quota.parse().ok(), period.parse().unwrap_or(0), shares);
        }
        let read = |file: &str| number(&self.cpu.join(file));
        (read("cpu.cfs_quota_us"), read("cpu.cfs_period_us").unwrap_or(0), read("cpu.shares").unwrap_or(0))
    }

    /// Returns the cgroup's memory statistics.
    pub fn memory(&self) -> Option<Memory> {
        let read = |file: &str| number(&self.memory.join(file));
        let stat = Flat::read(&self.memory.join("memory.stat")).unwrap_or_default();
        let limit = |file: &str| read(file).filter(|limit| *limit < UNLIMITED);
        if let Some(usage) = read("memory.current") {
            let events = Flat::read(&self.memory.join("memory.events")).unwrap_or_default();
            return Some(Memory {
                usage,
                working_set: usage.saturating_sub(stat.get("inactive_file")),
                rss: stat.get("anon"),
                cache: stat.get("file"),
                swap: read("memory.swap.current").unwrap_or(0),
                swap_limit: limit("memory.swap.max"),
                mapped_file: stat.get("file_mapped"),
                page_faults: stat.get("pgfault"),
                major_page_faults: stat.get("pgmajfault"),
                limit: limit("memory.max"),
                limit_hits: events.get("max"),
                oom_kills: events.get("oom_kill"),
                max_usage: read("memory.peak").unwrap_or(0),
            });
        }
        let usage = read("memory.usage_in_bytes")?;
        let oom = Flat::read(&self.memory.join("memory.oom_control")).unwrap_or_default();
        Some(Memory {
            usage,
            working_set: usage.saturating_sub(stat.get("total_inactive_file")),
            rss: stat.get("total_rss"),
            cache: stat.get("total_cache"),
            swap: stat.get("total_swap"),
            swap_limit: None,
            mapped_file: stat.get("total_mapped_file"),
            page_faults: stat.get("total_pgfault"),
            major_page_faults: stat.get("total_pgmajfault"),
            limit: limit("memory.limit_in_bytes"),
            limit_hits: read("memory.failcnt").unwrap_or(0),
            oom_kills: oom.get("oom_kill"),
            max_usage: read("memory.max_usage_in_bytes").unwrap_or(0),
        })
    }

    /// Returns the cgroup's read and write statistics for each disk.
    pub fn disks(&self) -> Vec<Disk> {
        if let Some(stat) = text(&self.blkio.join("io.stat")) {
            return stat.lines().filter_map(disk_v2).collect();
        }
        let mut disks: Vec<Disk> = Vec::new();
        for (file, bytes) in [("blkio.throttle.io_service_bytes", true), ("blkio.throttle.io_serviced", false)] {
            let counted = text(&self.blkio.join(file)).unwrap_or_default();
            for line in counted.lines() {
                add_disk_v1(&mut disks, line, bytes);
            }
        }
        disks
    }

    /// Returns the cgroup's number of threads and its thread limit; a limit of 0 means unlimited.
    pub fn threads(&self) -> Option<(u64, u64)> {
        let now = number(&self.pids.join("pids.current"))?;
        Some((now, number(&self.pids.join("pids.max")).unwrap_or(0)))
    }

    /// Returns the pressure stall information for `cpu`, `memory` or `io`; `None` with cgroup v1.
    pub fn pressure(&self, resource: &str) -> Option<Pressure> {
        Pressure::read(&self.cpu.join(format!("{resource}.pressure")))
    }

    /// Sends SIGKILL to all processes in this cgroup and in the cgroups below it.
    pub fn kill(&self) {
        kill_below(&self.memory);
    }

    /// Returns the ids of the processes in this cgroup, without those in its child cgroups.
    pub fn processes(&self) -> Vec<u32> {
        let text = text(&self.memory.join("cgroup.procs")).unwrap_or_default();
        text.lines().filter_map(|line| line.parse().ok()).collect()
    }
}

fn text(path: &std::path::Path) -> Option<String> {
    let text = std::fs::read_to_string(path).ok()?;
    Some(text.trim().to_owned())
}

fn number(path: &std::path::Path) -> Option<u64> {
    text(path)?.parse().ok()
}

/// The text of a cgroup file in which each line has a name and a number.
#[derive(Default)]
struct Flat(String);

impl Flat {
    fn read(path: &std::path::Path) -> Option<Flat> {
        text(path).map(Flat)
    }

    fn find(&self, name: &str) -> Option<u64> {
        let mut lines = self.0.lines();
        lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
    }

    fn get(&self, name: &str) -> u64 {
        self.find(name).unwrap_or(0)
    }
}

/// Parses a cgroup v2 line of disk statistics, such as `8:0 rbytes=1 wbytes=2 rios=3 wios=4 dbytes=0 dios=0`.
fn disk_v2(line: &str) -> Option<Disk> {
    let (number, rest) = line.split_once(' ')?;
    let value = |name: &str| {
        let mut fields = rest.split(' ').filter_map(|field| field.split_once('='));
        fields.find(|(key, _)| *key == name).and_then(|(_, value)| value.parse().ok()).unwrap_or(0)
    };
    Some(Disk {
        number: number.to_owned(),
        read_bytes: value("rbytes"),
        written_bytes: value("wbytes"),
        reads: value("rios"),
        writes: value("wios"),
    })
}

/// Adds a cgroup v1 line of disk statistics, such as `8:0 Read 1`, to `disks`.
fn add_disk_v1(disks: &mut Vec<Disk>, line: &str, bytes: bool) {
    let mut words = line.split(' ');
    let (Some(number), Some(operation), Some(value)) = (words.next(), words.next(), words.next()) else {
        return;
    };
    let value: u64 = value.parse().unwrap_or(0);
    let at = disks.iter().position(|d| d.number == number);
    let at = at.unwrap_or_else(|| {
        disks.push(Disk { number: number.to_owned(), ..Disk::default() });
        disks.len() - 1
    });
    let disk = &mut disks[at];
    match (operation, bytes) {
        ("Read", true) => disk.read_bytes = value,
        ("Write", true) => disk.written_bytes = value,
        ("Read", false) => disk.reads = value,
        ("Write", false) => disk.writes = value,
        _ => {}
    }
}

#[cfg(test)]
#[path = "group_tests.rs"]
mod tests;
