//! Eviction signals, and the amounts that `--eviction-hard`, `--eviction-soft` and the minimum reclaim set for them. This module does no
//! I/O.
//!
//! Source: <https://kubernetes.io/docs/concepts/scheduling-eviction/node-pressure-eviction/>. The default disk threshold is that of k3s and
//! not the kubelet's (10 %, and 15 % for images), because a small disk is still usable with less than a tenth free.
//!
//! Upstream: `pkg/kubelet/eviction/helpers.go`.

use std::fmt::{self, Display, Formatter};
use std::str::FromStr;

use component_helpers::Quantity;

/// An eviction signal. The variants are in the order in which the eviction manager reclaims, memory first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Signal {
    Memory,
    AllocatableMemory,
    NodeFs,
    ImageFs,
    NodeFsInodes,
    ImageFsInodes,
    Pid,
}

/// A resource that a node may run short of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource {
    Memory,
    Disk,
    Inodes,
    Processes,
}

/// The capacity of a resource, and how much of it is free.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Supply {
    pub free: u64,
    pub all: u64,
}

/// Each eviction signal with its kubelet name and its resource, in the order of [`Signal`].
const SIGNALS: [(Signal, &str, Resource); 7] = [
    (Signal::Memory, "memory.available", Resource::Memory),
    (Signal::AllocatableMemory, "allocatableMemory.available", Resource::Memory),
    (Signal::NodeFs, "nodefs.available", Resource::Disk),
    (Signal::ImageFs, "imagefs.available", Resource::Disk),
    (Signal::NodeFsInodes, "nodefs.inodesFree", Resource::Inodes),
    (Signal::ImageFsInodes, "imagefs.inodesFree", Resource::Inodes),
    (Signal::Pid, "pid.available", Resource::Processes),
];

impl Signal {
    pub fn name(self) -> &'static str {
        SIGNALS[self as usize].1
    }

    pub fn resource(self) -> Resource {
        SIGNALS[self as usize].2
    }
}

impl FromStr for Signal {
    type Err = ThresholdError;

    fn from_str(text: &str) -> Result<Self, ThresholdError> {
        let known = SIGNALS.iter().find(|(_, name, _)| *name == text);
        known.map(|(signal, ..)| *signal).ok_or_else(|| {
            let signal = text.into();
            if text.starts_with("containerfs.") {
                ThresholdError::ContainerFs { signal }
            } else {
                ThresholdError::UnsupportedSignal { signal }
            }
        })
    }
}

impl Resource {
    /// Returns the resource's name as it appears in messages and Events.
    pub fn name(self) -> &'static str {
        match self {
            Resource::Memory => "memory",
            Resource::Disk => "ephemeral-storage",
            Resource::Inodes => "inodes",
            Resource::Processes => "pids",
        }
    }
}

/// The amount of an eviction threshold: an absolute quantity, or a percentage of the capacity.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Amount {
    Units(u64),
    Percent(f64),
}

impl Amount {
    pub fn of(self, all: u64) -> u64 {
        match self {
            Amount::Units(units) => units,
            // A share of what a machine has; the last byte does not matter.
            Amount::Percent(percent) => (all as f64 * percent / 100.0) as u64,
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let Some(percent) = text.strip_suffix('%') else {
            let units = Quantity::parse(text).ok()?.value();
            return u64::try_from(units).ok().map(Amount::Units);
        };
        let percent: f64 = percent.parse().ok()?;
        (0.0..=100.0).contains(&percent).then_some(Amount::Percent(percent))
    }
}

/// A list of eviction thresholds, each written `SIGNAL<QUANTITY` or `SIGNAL<PERCENT%`. The default list is empty.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Thresholds(Vec<(Signal, Amount)>);

impl Thresholds {
    /// The default of `--eviction-hard`.
    pub const DEFAULT_HARD: &'static str = "memory.available<100Mi,nodefs.available<5%,nodefs.inodesFree<5%,\
        imagefs.available<5%,imagefs.inodesFree<5%,pid.available<10%";

    /// Returns the parsed [`Self::DEFAULT_HARD`] thresholds.
    pub fn default_hard() -> Self {
        Self::DEFAULT_HARD.parse().expect("the default is valid")
    }

    /// Returns the eviction signals that have an enabled threshold.
    pub fn signals(&self) -> impl Iterator<Item = Signal> {
        self.active().map(|(signal, _)| signal)
    }

    /// Returns the thresholds that are enabled. As in the kubelet, `0%` and `100%` disable a signal.
    pub fn active(&self) -> impl Iterator<Item = (Signal, Amount)> {
        let off = [Amount::Percent(0.0), Amount::Percent(100.0)];
        let all = self.0.iter().copied();
        all.filter(move |(_, amount)| !off.contains(amount))
    }

    /// Returns the eviction threshold of `signal` as an absolute amount, or 0 if the signal has no threshold. `all` is the resource's total
    /// capacity, to which a percentage refers.
    pub fn of(&self, signal: Signal, all: u64) -> u64 {
        let found = self.active().find(|(named, _)| *named == signal);
        found.map_or(0, |(_, amount)| amount.of(all))
    }

    /// Returns how much of a node resource must stay free to satisfy its strictest eviction threshold. `all` is the resource's capacity.
    pub fn least(&self, resource: Resource, all: u64) -> u64 {
        let of_it = self.active().filter(|(s, _)| s.resource() == resource);
        of_it.map(|(_, amount)| amount.of(all)).max().unwrap_or(0)
    }
}

/// The minimum reclaim of each eviction signal: how far beyond its threshold eviction frees the resource. Each entry is `SIGNAL=QUANTITY`
/// or `SIGNAL=PERCENT%`.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct MinimumReclaim(Vec<(Signal, Amount)>);

impl MinimumReclaim {
    pub fn of(&self, signal: Signal) -> Amount {
        let found = self.0.iter().find(|(named, _)| *named == signal);
        found.map_or(Amount::Units(0), |(_, amount)| *amount)
    }
}

/// An invalid threshold or minimum reclaim.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ThresholdError {
    #[error("invalid eviction threshold {0:?}, expected SIGNAL{1}QUANTITY or SIGNAL{1}PERCENT%")]
    Syntax(String, char),
    #[error("unsupported eviction signal {signal:?}: one of {}", SIGNALS.map(|(_, name, _)| name).join(", "))]
    UnsupportedSignal { signal: String },
    #[error("eviction signal {signal:?} cannot be set: containers are on the filesystem of images, so use imagefs")]
    ContainerFs { signal: String },
    #[error(
        "eviction threshold {signal}: {value:?} is neither a positive quantity like 100Mi nor a percentage like 5%"
    )]
    Value { signal: &'static str, value: String },
    #[error("duplicate eviction threshold for signal {0}")]
    Duplicate(&'static str),
}

fn parse(text: &str, operator: char, is_valid: fn(&Amount) -> bool) -> Result<Vec<(Signal, Amount)>, ThresholdError> {
    let mut all: Vec<(Signal, Amount)> = Vec::new();
    for part in text.split(',').filter(|part| !part.trim().is_empty()) {
        let (signal, value) = part.split_once(operator).ok_or_else(|| ThresholdError::Syntax(part.into(), operator))?;
        let (signal, value): (Signal, _) = (signal.trim().parse()?, value.trim());
        let amount = Amount::parse(value).filter(is_valid);
        let amount = amount.ok_or_else(|| ThresholdError::Value { signal: signal.name(), value: value.into() })?;
        if all.iter().any(|(earlier, _)| *earlier == signal) {
            return Err(ThresholdError::Duplicate(signal.name()));
        }
        all.push((signal, amount));
    }
    Ok(all)
}

fn write(all: &[(Signal, Amount)], operator: char, f: &mut Formatter<'_>) -> fmt::Result {
    for (index, (signal, amount)) in all.iter().enumerate() {
        let comma = if index == 0 { "" } else { "," };
        write!(f, "{comma}{}{operator}", signal.name())?;
        match amount {
            Amount::Units(units) => f.write_str(&quantity(signal.resource(), *units))?,
            Amount::Percent(percent) => write!(f, "{percent}%")?,
        }
    }
    Ok(())
}

/// Formats an amount of `resource` as a Kubernetes quantity. Amounts of memory and disk get the largest binary suffix that divides them
/// exactly.
pub fn quantity(resource: Resource, mut units: u64) -> String {
    let mut suffix = "";
    if matches!(resource, Resource::Memory | Resource::Disk) {
        for next in ["Ki", "Mi", "Gi", "Ti"] {
            if units == 0 || !units.is_multiple_of(1024) {
                break;
            }
            (units, suffix) = (units / 1024, next);
        }
    }
    format!("{units}{suffix}")
}

impl FromStr for Thresholds {
    type Err = ThresholdError;

    fn from_str(text: &str) -> Result<Self, ThresholdError> {
        parse(text, '<', |amount| *amount != Amount::Units(0)).map(Self)
    }
}

impl FromStr for MinimumReclaim {
    type Err = ThresholdError;

    fn from_str(text: &str) -> Result<Self, ThresholdError> {
        parse(text, '=', |_| true).map(Self)
    }
}

impl Display for Thresholds {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write(&self.0, '<', f)
    }
}

impl Display for MinimumReclaim {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write(&self.0, '=', f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(text: &str) -> String {
        text.parse::<Thresholds>().expect_err(text).to_string()
    }

    #[test]
    fn strictest_of_several_eviction_thresholds_for_a_resource_applies() {
        let hard: Thresholds = "nodefs.available<10%, imagefs.available<1Gi".parse().expect("valid");
        assert_eq!(hard.least(Resource::Disk, 100 << 30), 10 << 30);
        assert_eq!(hard.least(Resource::Disk, 5 << 30), 1 << 30);
        assert_eq!(hard.least(Resource::Memory, 1 << 30), 0);
    }

    #[test]
    fn eviction_thresholds_are_disabled_by_an_empty_list_or_by_0_or_100_percent() {
        for text in ["", "nodefs.available<0%", "nodefs.available<100%"] {
            let hard: Thresholds = text.parse().expect("valid");
            assert_eq!(hard.least(Resource::Disk, 1 << 40), 0, "{text}");
        }
    }

    #[test]
    fn error_for_an_invalid_eviction_threshold_names_the_problem() {
        assert!(refused("nodefs.available").contains("expected SIGNAL<QUANTITY"));
        assert!(refused("nodefs.free<5%").starts_with("unsupported eviction signal \"nodefs.free\""));
        assert!(refused("containerfs.available<5%").ends_with("use imagefs"));
        for amount in ["-5%", "101%", "0", "-1", "much", "NaN%", ""] {
            assert!(refused(&format!("memory.available<{amount}")).contains("neither"), "{amount}");
        }
        assert_eq!(
            refused("pid.available<5%,pid.available<6%"),
            "duplicate eviction threshold for signal pid.available"
        );
    }

    #[test]
    fn parsed_eviction_thresholds_print_as_the_same_text() {
        assert_eq!(Thresholds::default_hard().to_string(), Thresholds::DEFAULT_HARD);
        let text = "memory.available=0,nodefs.available=1536Mi,pid.available=1024";
        assert_eq!(text.parse::<MinimumReclaim>().unwrap().to_string(), text);
        for (signal, name, _) in SIGNALS {
            assert_eq!((signal.name(), name.parse()), (name, Ok(signal)));
        }
    }
}
