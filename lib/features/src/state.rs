//! Defines `Features`, a Kubernetes version together with the state of each feature gate, and holds the global `Features` of this process.

use std::fmt;
use std::sync::{PoisonError, RwLock};

use crate::{Gate, KubernetesVersion};

const WORDS: usize = Gate::ALL.len().div_ceil(64);

/// A Kubernetes version and the set of enabled feature gates. A gate is enabled whenever it would be enabled upstream, even if Xebec does
/// not implement its feature.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Features {
    version: KubernetesVersion,
    on: [u64; WORDS],
}

impl Features {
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

static CURRENT: RwLock<Features> = RwLock::new(Features::of(KubernetesVersion::OLDEST));

/// Returns the features of this process, like upstream's `DefaultFeatureGate`. They are the oldest version's until [`set`] is called.
pub fn current() -> Features {
    *CURRENT.read().unwrap_or_else(PoisonError::into_inner)
}

pub fn enabled(gate: Gate) -> bool {
    current().enabled(gate)
}

/// Returns whether the cluster has switched off a feature gate that is on by default. Use it for a gate that guards a bug fix, because
/// Xebec also applies such a fix in the Kubernetes versions that do not have the gate yet.
pub fn is_switched_off(gate: Gate) -> bool {
    let current = current();
    gate.default_in(current.version) && !current.enabled(gate)
}

/// Sets the features of this process. A master does so once, before it builds its control plane. An agent does so whenever the
/// cluster's features change.
pub fn set(features: Features) {
    *CURRENT.write().unwrap_or_else(PoisonError::into_inner) = features;
}
