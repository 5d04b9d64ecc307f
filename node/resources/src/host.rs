//! Reads statistics of the host: its memory, its boot time, the traffic of a network namespace, and the device names of its disks.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use file_util::disk_space::DiskSpace;
use jiff::Timestamp;
use k8s_openapi::jiff;

/// The node's memory, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HostMemory {
    pub total: u64,
    /// The kernel's estimate of how much memory can be allocated without swapping.
    pub available: u64,
    /// The memory that is reserved for huge pages. It is not counted in `available`.
    pub huge_pages: u64,
    pub usage: u64,
    /// The memory in use, without the file cache that the kernel can drop at once.
    pub working_set: u64,
    pub rss: u64,
    pub cache: u64,
    pub swap_total: u64,
    pub swap_usage: u64,
}

impl HostMemory {
    pub fn read() -> HostMemory {
        HostMemory::parse(&text("/proc/meminfo"))
    }

    fn parse(meminfo: &str) -> HostMemory {
        let bytes = |key| bytes_in(meminfo, key);
        let total = bytes("MemTotal");
        let usage = total.saturating_sub(bytes("MemFree"));
        HostMemory {
            total,
            available: bytes("MemAvailable"),
            huge_pages: bytes("Hugetlb"),
            usage,
            working_set: usage.saturating_sub(bytes("Inactive(file)")),
            rss: bytes("AnonPages"),
            cache: bytes("Cached"),
            swap_total: bytes("SwapTotal"),
            swap_usage: bytes("SwapTotal").saturating_sub(bytes("SwapFree")),
        }
    }
}

/// Returns the value of the line `KEY: NUMBER kB` in bytes, or 0 if there is no such line.
pub(crate) fn bytes_in(text: &str, key: &str) -> u64 {
    let mut lines = text.lines();
    let line = lines.find_map(|l| l.strip_prefix(key)?.strip_prefix(':'));
    let kilobytes: Option<u64> = line.and_then(|l| l.split_whitespace().next()?.parse().ok());
    kilobytes.unwrap_or(0) * 1024
}

/// Returns the memory limit in bytes of the root cgroup that the agent sees, if it is less than the machine's memory. That is the case when
/// the node runs in a container.
pub fn memory_limit() -> Option<u64> {
    let of_v2 = text("/sys/fs/cgroup/memory.max").trim().parse().ok();
    // With the limits of the cgroups above.
    let of_v1 = || {
        let stat = text("/sys/fs/cgroup/memory/memory.stat");
        let mut lines = stat.lines();
        lines.find_map(|l| l.strip_prefix("hierarchical_memory_limit ")?.parse().ok())
    };
    let limit: u64 = of_v2.or_else(of_v1)?;
    (limit < HostMemory::read().total).then_some(limit)
}

/// Returns the machine's non-idle CPU time in nanoseconds, for kernels that account none for the root cgroup.
pub(crate) fn busy_time() -> u64 {
    let stat = text("/proc/stat");
    let fields = stat.lines().next().unwrap_or_default().split_whitespace();
    // Hundredths of a second; idle and waiting for I/O are no work, guests are counted in what runs them.
    let busy = fields
        .skip(1)
        .enumerate()
        .filter(|(i, _)| !matches!(i, 3 | 4 | 8 | 9))
        .filter_map(|(_, field)| field.parse::<u64>().ok());
    busy.sum::<u64>() * 10_000_000
}

/// When the machine started.
pub fn boot_time() -> Option<Timestamp> {
    let stat = text("/proc/stat");
    let seconds = stat.lines().find_map(|l| l.strip_prefix("btime "))?;
    Timestamp::from_second(seconds.trim().parse().ok()?).ok()
}

/// Returns the maximum number of tasks on the machine, and their current number.
pub fn processes() -> (u64, u64) {
    let limit = |name| text(&format!("/proc/sys/kernel/{name}")).trim().parse().unwrap_or(u64::MAX);
    let load = text("/proc/loadavg");
    let tasks = load.split(' ').nth(3).and_then(|tasks| tasks.split_once('/'));
    let now = tasks.and_then(|(_, all)| all.parse().ok()).unwrap_or(0);
    (limit("pid_max").min(limit("threads-max")), now)
}

/// The counters of received and sent traffic of one network interface.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Interface {
    pub name: String,
    pub received: Traffic,
    pub sent: Traffic,
}

/// The traffic of a network interface in one direction.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Traffic {
    pub bytes: u64,
    pub packets: u64,
    pub errors: u64,
    pub dropped: u64,
}

/// Returns the network interfaces of the network namespace that `process` is in. The loopback interface and the host-side ends of pods'
/// veth pairs are left out.
pub fn interfaces(process: u32) -> Vec<Interface> {
    parse_interfaces(&text(&format!("/proc/{process}/net/dev")))
}

fn parse_interfaces(text: &str) -> Vec<Interface> {
    let lines = text.lines().skip(2).filter_map(|line| line.split_once(':'));
    let named = lines.map(|(name, counters)| (name.trim(), counters));
    let shown = named.filter(|(name, _)| *name != "lo" && !name.starts_with("veth"));
    shown
        .map(|(name, counters)| {
            let counters = counters.split_whitespace().map(|c| c.parse().unwrap_or(0));
            let all: Vec<u64> = counters.collect();
            let traffic = |from: usize| {
                let at = |i: usize| all.get(from + i).copied().unwrap_or(0);
                Traffic { bytes: at(0), packets: at(1), errors: at(2), dropped: at(3) }
            };
            Interface { name: name.to_owned(), received: traffic(0), sent: traffic(8) }
        })
        .collect()
}

/// Returns the `/dev` path of the disk whose device number is `number` (`MAJOR:MINOR`), or an empty string if it is unknown.
pub fn disk_name(number: &str) -> String {
    let about = text(&format!("/sys/dev/block/{number}/uevent"));
    let name = about.lines().find_map(|l| l.strip_prefix("DEVNAME="));
    name.map_or_else(String::new, |name| format!("/dev/{name}"))
}

/// The device file of the disk that holds `path`; empty if it has none.
pub fn disk_of(path: &Path) -> String {
    let number = std::fs::metadata(path).map_or(0, |about| about.dev());
    let (major, minor) = (nix::sys::stat::major(number), nix::sys::stat::minor(number));
    disk_name(&format!("{major}:{minor}"))
}

/// The bytes and inodes of a filesystem.
#[derive(Debug, Clone, Copy, Default)]
pub struct Filesystem {
    pub capacity: u64,
    pub available: u64,
    pub used: u64,
    pub inodes: u64,
    pub inodes_free: u64,
}

impl Filesystem {
    pub fn read(path: &Path) -> Option<Filesystem> {
        let disk = DiskSpace::of(path).ok()?;
        Some(Filesystem {
            capacity: disk.bytes.total,
            available: disk.bytes.available,
            used: disk.bytes.used(),
            inodes: disk.inodes.total,
            inodes_free: disk.inodes.free,
        })
    }
}

fn text(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_memory_usage_is_the_total_minus_the_free_memory() {
        let text = "MemTotal: 100 kB\nMemFree: 40 kB\nCached: 30 kB\nInactive(file): 10 kB\nSwapTotal: 5 kB\nSwapFree: 3 kB\nAnonPages: 20 kB\n";
        let memory = HostMemory::parse(text);
        let kilobytes = [memory.usage, memory.working_set, memory.rss, memory.swap_usage];
        assert_eq!(kilobytes.map(|bytes| bytes / 1024), [60, 50, 20, 2]);
    }

    #[test]
    fn interface_traffic_is_parsed_separately_for_each_direction() {
        let text = "Inter-|   Receive\n face |bytes\n    lo: 9 9 9 9 0 0 0 0 9 9 9 9 0 0 0 0\n\
                    vethab: 9 9 0 0 0 0 0 0 9 9 0 0 0 0 0 0\n  eth0: 1 2 3 4 0 0 0 0 5 6 7 8 0 0 0 0\n";
        let [eth0] = &parse_interfaces(text)[..] else {
            panic!("one interface is shown");
        };
        assert_eq!(eth0.name, "eth0");
        assert_eq!((eth0.received.bytes, eth0.received.dropped), (1, 4));
        assert_eq!((eth0.sent.bytes, eth0.sent.errors), (5, 7));
    }
}
