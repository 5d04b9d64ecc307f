//! One setting of a cgroup, as a file of cgroup v1 or v2 and as a property of a systemd unit. Pure.

use node_core::requirements::CPU_PERIOD_US;

/// From here on a number means no limit: cgroup v1 shows the largest that it has.
const UNLIMITED: u64 = 1 << 62;
/// The kernel rounds memory down to pages, which are at most this large.
const LARGEST_PAGE: u64 = 64 << 10;
const PERIOD_US: u64 = CPU_PERIOD_US.unsigned_abs();

/// None means no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Limit {
    /// The part of the CPUs when there is not enough for all, in the unit of cgroup v1.
    Shares(u64),
    /// Microseconds in each period.
    Quota(Option<u64>),
    /// Bytes.
    Memory(Option<u64>),
    Pids(Option<u64>),
}

impl Limit {
    pub(super) fn controller(self) -> &'static str {
        match self {
            Limit::Shares(_) | Limit::Quota(_) => "cpu",
            Limit::Memory(_) => "memory",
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
            (Limit::Pids(_), _) => "pids.max",
        }
    }

    /// The number in its file.
    pub(super) fn value(self, unified: bool) -> Option<u64> {
        match self {
            // Weights are 1 to 10000 where shares are 2 to 262144.
            Limit::Shares(shares) if unified => Some(1 + shares.saturating_sub(2) * 9999 / 262_142),
            Limit::Shares(shares) => Some(shares),
            Limit::Quota(value) | Limit::Memory(value) | Limit::Pids(value) => value,
        }
    }

    /// What to write to its file.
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

    /// Whether `found` in its file is this limit.
    pub(super) fn holds(self, unified: bool, found: Option<u64>) -> bool {
        match (self, found) {
            (Limit::Memory(Some(bytes)), Some(found)) => bytes.abs_diff(found) < LARGEST_PAGE,
            _ => self.value(unified) == found,
        }
    }

    /// systemd stores a quota in whole percent, rounded down. After `daemon-reload` a pod would have less than its containers.
    pub(super) fn rounded_for_systemd(self) -> Limit {
        match self {
            Limit::Quota(Some(quota)) => {
                Limit::Quota(Some(quota.next_multiple_of(PERIOD_US / 100)))
            }
            other => other,
        }
    }

    /// Name and value of its property.
    pub(super) fn property(self, unified: bool) -> (&'static str, u64) {
        let value = self.value(unified).unwrap_or(u64::MAX);
        match (self, unified) {
            (Limit::Shares(_), true) => ("CPUWeight", value),
            (Limit::Shares(_), false) => ("CPUShares", value),
            (Limit::Quota(_), _) => (
                "CPUQuotaPerSecUSec",
                value.saturating_mul(1_000_000 / PERIOD_US),
            ),
            (Limit::Memory(_), true) => ("MemoryMax", value),
            (Limit::Memory(_), false) => ("MemoryLimit", value),
            (Limit::Pids(_), _) => ("TasksMax", value),
        }
    }
}

/// The number in a limit's file; None for every spelling of no limit.
pub(super) fn parse(text: &str) -> Option<u64> {
    let number = text.split_whitespace().next()?.parse().ok()?;
    (number < UNLIMITED).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_and_properties_of_both_versions() {
        let none = u64::MAX;
        for (limit, unified, line, property) in [
            (
                Limit::Shares(2048),
                false,
                "cpu.shares 2048",
                ("CPUShares", 2048),
            ),
            (
                Limit::Shares(2048),
                true,
                "cpu.weight 79",
                ("CPUWeight", 79),
            ),
            (Limit::Shares(2), true, "cpu.weight 1", ("CPUWeight", 1)),
            (
                Limit::Quota(None),
                false,
                "cpu.cfs_quota_us -1",
                ("CPUQuotaPerSecUSec", none),
            ),
            (
                Limit::Quota(Some(5000)),
                true,
                "cpu.max 5000 100000",
                ("CPUQuotaPerSecUSec", 50_000),
            ),
            (
                Limit::Memory(None),
                true,
                "memory.max max",
                ("MemoryMax", none),
            ),
            (
                Limit::Memory(Some(7)),
                false,
                "memory.limit_in_bytes 7",
                ("MemoryLimit", 7),
            ),
            (Limit::Pids(None), false, "pids.max max", ("TasksMax", none)),
        ] {
            let text = limit.text(unified);
            assert_eq!(format!("{} {text}", limit.file(unified)), line);
            assert_eq!(limit.property(unified), property);
            assert!(limit.holds(unified, parse(&text)), "{line}");
        }
    }

    #[test]
    fn what_the_kernel_and_systemd_round_still_holds() {
        assert!(Limit::Memory(Some(1_000_000)).holds(false, parse("999424\n")));
        assert!(Limit::Memory(None).holds(false, parse("9223372036854771712\n")));
        assert!(!Limit::Memory(Some(1_000_000)).holds(true, parse("max\n")));
        let rounded = Limit::Quota(Some(1500)).rounded_for_systemd();
        assert_eq!(rounded, Limit::Quota(Some(2000)));
    }
}
