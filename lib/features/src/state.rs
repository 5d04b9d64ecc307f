//! Defines `Features`, a Kubernetes version together with the state of each feature gate.

use std::fmt;

use crate::{Gate, KubernetesVersion};

const WORDS: usize = Gate::ALL.len().div_ceil(64);

/// A Kubernetes version and the set of enabled feature gates. A gate is enabled whenever it would be enabled upstream, even if Xebec does
/// not implement its feature.
///
/// There is no `Default`, so that no component can have other features than its cluster by accident.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Features {
    version: KubernetesVersion,
    on: [u64; WORDS],
}

impl Features {
    /// The features that a new cluster has.
    pub const NEWEST: Self = Self::of(KubernetesVersion::NEWEST);

    /// Returns the features of `version` with every gate at its default.
    pub const fn of(version: KubernetesVersion) -> Self {
        let mut features = Self { version, on: [0; WORDS] };
        let mut index = 0;
        while index < Gate::ALL.len() {
            let gate = Gate::ALL[index];
            features = features.with(gate, gate.default_in(version));
            index += 1;
        }
        features
    }

    #[must_use]
    pub const fn with(mut self, gate: Gate, on: bool) -> Self {
        let (word, bit) = (gate as usize / 64, gate as usize % 64);
        self.on[word] = self.on[word] & !(1 << bit) | (on as u64) << bit;
        self
    }

    pub const fn version(self) -> KubernetesVersion {
        self.version
    }

    pub const fn enabled(self, gate: Gate) -> bool {
        (self.on[gate as usize / 64] >> (gate as usize % 64)) & 1 == 1
    }

    /// Returns whether the version is `version` or a later one. Use it for behavior that upstream introduced without a feature gate.
    pub fn since(self, version: KubernetesVersion) -> bool {
        self.version >= version
    }

    /// Returns whether the cluster has switched off a feature gate that is on by default. Use it for a gate that guards a bug fix, because
    /// Xebec also applies such a fix in the Kubernetes versions that do not have the gate yet.
    pub fn is_switched_off(self, gate: Gate) -> bool {
        gate.default_in(self.version) && !self.enabled(gate)
    }

    /// Returns the gates that differ from the version's defaults, with their values.
    pub fn switched(self) -> impl Iterator<Item = (Gate, bool)> {
        let all = Gate::ALL.iter().map(move |gate| (*gate, self.enabled(*gate)));
        all.filter(move |(gate, on)| *on != gate.default_in(self.version))
    }
}

/// Formats the Kubernetes version and any overridden feature gates, such as `1.37` or `1.37 with HPAScaleToZero=false`.
impl fmt::Display for Features {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.version)?;
        for (index, (gate, on)) in self.switched().enumerate() {
            let separator = if index == 0 { " with " } else { "," };
            write!(f, "{separator}{}={on}", gate.name())?;
        }
        Ok(())
    }
}

impl fmt::Debug for Features {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
