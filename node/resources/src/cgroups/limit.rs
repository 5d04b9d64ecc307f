//! Represents one cgroup limit as a control file of cgroup v1 or v2, and as a property of a systemd unit. It does no I/O.

use node_core::requirements::CPU_PERIOD_US;

/// A cgroup limit of at least this value counts as unlimited, because cgroup v1 reports the absence of a limit as its largest number.
const UNLIMITED: u64 = 1 << 62;
/// The largest page size. The kernel rounds memory limits down to whole pages.
const LARGEST_PAGE: u64 = 64 << 10;
const PERIOD_US: u64 = CPU_PERIOD_US.unsigned_abs();

/// One limit of a cgroup. A value of `None` means unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Limit {
    /// The cgroup's share of the CPUs under contention, in the unit of cgroup v1.
    Shares(u64),
    /// The CPU quota, in microseconds per period.
    Quota(Option<u64>),
    /// The memory limit, in bytes.
    Memory(Option<u64>),
    /// The memory usage in bytes above which the kernel throttles. Only cgroup v2 has it.
    MemoryHigh(Option<u64>),
    /// The swap limit, in bytes. Only cgroup v2 has it.
    Swap(Option<u64>),
    Pids(Option<u64>),
}

impl Limit {
    pub(super) fn controller(self) -> &'static str {
        match self {
            Limit::Shares(_) | Limit::Quota(_) => "cpu",
            Limit::Memory(_) | Limit::MemoryHigh(_) | Limit::Swap(_) => "memory",
            Limit::Pids(_) => "pids",
        }
    }

    pub(super) fn file(self, unified: bool) -> &'static str {
        match (self, unified) {
            (Limit::Shares(_), true) => "cpu.weight",
            (Limit::Shares(_), false) => "cpu.shares",
            (Limit::Quota(_), true) => "cpu.max",
            (Limit::Quota(_), false) => "cpu.cfs_quota_us",
            (Limit::Memory(_), true) => "memory.max",
            (Limit::Memory(_), false) => "memory.limit_in_bytes",
            (Limit::MemoryHigh(_), _) => "memory.high",
            (Limit::Swap(_), _) => "memory.swap.max",
            (Limit::Pids(_), _) => "pids.max",
        }
    }

    /// Returns the number that represents this limit in its cgroup file, or `None` if there is no limit. `unified` selects cgroup v2
    /// instead of v1.
    pub(super) fn value(self, unified: bool) -> Option<u64> {
        match self {
            // Weights are 1 to 10000 where shares are 2 to 262144.
            Limit::Shares(shares) if unified => Some(1 + shares.saturating_sub(2) * 9999 / 262_142),
            Limit::Shares(shares) => Some(shares),
            Limit::Quota(value)
            | Limit::Memory(value)
            | Limit::MemoryHigh(value)
            | Limit::Swap(value)
            | Limit::Pids(value) => value,
        }
    }

    /// Returns the text to write to the limit's cgroup file.
    pub(super) fn text(self, unified: bool) -> String {
        let number = match self.value(unified) {
            Some(value) => value.to_string(),
            None if unified || matches!(self, Limit::Pids(_)) => "max".to_owned(),
            None => "-1".to_owned(),
        };
        match self {
            Limit::Quota(_) if unified => format!("{number} {PERIOD_US}"),
            _ => number,
        }
    }

    /// Returns whether the value `found` in the cgroup file matches this limit.
    pub(super) fn holds(self, unified: bool, found: Option<u64>) -> bool {
        match (self, found) {
            (Limit::Memory(Some(bytes)) | Limit::MemoryHigh(Some(bytes)) | Limit::Swap(Some(bytes)), Some(found)) => {
                bytes.abs_diff(found) < LARGEST_PAGE
            }
            _ => self.value(unified) == found,
        }
    }

    /// Rounds a CPU quota up to a whole percent. systemd would store it rounded down, so after `daemon-reload` a pod's quota could be lower
    /// than the quotas of its containers.
    pub(super) fn rounded_for_systemd(self) -> Limit {
        match self {
            Limit::Quota(Some(quota)) => Limit::Quota(Some(quota.next_multiple_of(PERIOD_US / 100))),
            other => other,
        }
    }

    /// Returns the name and value of the systemd property for this limit.
    pub(super) fn property(self, unified: bool) -> (&'static str, u64) {
        let value = self.value(unified).unwrap_or(u64::MAX);
        match (self, unified) {
            (Limit::Shares(_), true) => ("CPUWeight", value),
            (Limit::Shares(_), false) => ("CPUShares", value),
            (Limit::Quota(_), _) => ("CPUQuotaPerSecUSec", value.saturating_mul(1_000_000 / PERIOD_US)),
            (Limit::Memory(_), true) => ("MemoryMax", value),
            (Limit::Memory(_), false) => ("MemoryLimit", value),
            (Limit::MemoryHigh(_), _) => ("MemoryHigh", value),
            (Limit::Swap(_), _) => ("MemorySwapMax", value),
            (Limit::Pids(_), _) => ("TasksMax", value),
        }
    }
}

/// Parses the content of a cgroup limit file. Returns `None` for any value that means "no limit".
pub(super) fn parse(text: &str) -> Option<u64> {
    let number = text.split_whitespace().next()?.parse().ok()?;
    (number < UNLIMITED).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_map_to_files_and_systemd_properties_of_cgroup_v1_and_v2() {
        let none = u64::MAX;
        for (limit, unified, line, property) in [
            (Limit::Shares(2048), false, "cpu.shares 2048", ("CPUShares", 2048)),
            (Limit::Shares(2048), true, "cpu.weight 79", ("CPUWeight", 79)),
            (Limit::Shares(2), true, "cpu.weight 1", ("CPUWeight", 1)),
            (Limit::Quota(None), false, "cpu.cfs_quota_us -1", ("CPUQuotaPerSecUSec", none)),
            (Limit::Quota(Some(5000)), true, "cpu.max 5000 100000", ("CPUQuotaPerSecUSec", 50_000)),
            (Limit::Memory(None), true, "memory.max max", ("MemoryMax", none)),
            (Limit::Memory(Some(7)), false, "memory.limit_in_bytes 7", ("MemoryLimit", 7)),
            (Limit::Swap(Some(0)), true, "memory.swap.max 0", ("MemorySwapMax", 0)),
            (Limit::Pids(None), false, "pids.max max", ("TasksMax", none)),
        ] {
            let text = limit.text(unified);
            assert_eq!(format!("{} {text}", limit.file(unified)), line);
            assert_eq!(limit.property(unified), property);
            assert!(limit.holds(unified, parse(&text)), "{line}");
        }
    }

    #[test]
    fn cgroup_limit_counts_as_applied_even_if_the_kernel_or_systemd_has_rounded_it() {
        assert!(Limit::Memory(Some(1_000_000)).holds(false, parse("999424\n")));
        assert!(Limit::Memory(None).holds(false, parse("9223372036854771712\n")));
        assert!(!Limit::Memory(Some(1_000_000)).holds(true, parse("max\n")));
        let rounded = Limit::Quota(Some(1500)).rounded_for_systemd();
        assert_eq!(rounded, Limit::Quota(Some(2000)));
    }
}
