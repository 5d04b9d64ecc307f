//! The stage, default and lock state of a feature gate in each version of Kubernetes, as upstream defines them.

use crate::{Gate, KubernetesVersion};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    Alpha,
    Beta,
    Stable,
    Deprecated,
}

/// The stage, default value and lock state of a feature gate in one Kubernetes version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Spec {
    pub stage: Stage,
    pub default: bool,
    /// Whether the gate is locked to its default, so that upstream rejects the opposite value.
    pub locked: bool,
}

/// Declares the enum [`Gate`] from rows such as `NodeSwap: 36 (Stable on locked), 37 (Stable on locked);`. A row names a feature gate, and
/// lists each Kubernetes minor version that has it. The parentheses give the gate's stage in that version, its default, and whether it is
/// locked to that default.
macro_rules! gates {
    ($($name:ident: $($minor:literal ($stage:ident $($word:ident)+)),+;)+) => {
        /// A feature gate, under upstream's name.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Gate {
            $($name),+
        }

        impl Gate {
            /// The gates of all supported versions, sorted by name.
            pub const ALL: &[Self] = &[$(Self::$name),+];
            pub(crate) const NAMES: &[&str] = &[$(stringify!($name)),+];
            /// For each feature gate, the Kubernetes minor versions that have the gate, in ascending order, each with the gate's spec in
            /// that version.
            pub(crate) const HISTORIES: &[&[(u32, crate::Spec)]] =
                &[$(&[$(($minor, crate::gate::spec!($stage $($word)+))),+]),+];
        }
    };
}

macro_rules! spec {
    ($stage:ident on) => {
        crate::Spec::new(crate::Stage::$stage, true, false)
    };
    ($stage:ident off) => {
        crate::Spec::new(crate::Stage::$stage, false, false)
    };
    ($stage:ident on locked) => {
        crate::Spec::new(crate::Stage::$stage, true, true)
    };
    ($stage:ident off locked) => {
        crate::Spec::new(crate::Stage::$stage, false, true)
    };
}

pub(crate) use {gates, spec};

impl Spec {
    pub(crate) const fn new(stage: Stage, default: bool, locked: bool) -> Self {
        Self { stage, default, locked }
    }
}

impl Gate {
    pub const fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }

    pub fn from_name(name: &str) -> Option<Self> {
        let index = Self::NAMES.binary_search(&name).ok()?;
        Some(Self::ALL[index])
    }

    /// Returns the gate's state in `version`, or `None` if upstream added the gate later or has removed it.
    pub fn spec(self, version: KubernetesVersion) -> Option<Spec> {
        let mut history = Self::HISTORIES[self as usize].iter();
        history.find_map(|(minor, spec)| (*minor == version.minor()).then_some(*spec))
    }

    /// Returns whether the feature is on by default. A gate that upstream has removed keeps its last default.
    pub const fn default_in(self, version: KubernetesVersion) -> bool {
        let history = Self::HISTORIES[self as usize];
        let (mut index, mut default) = (0, false);
        while index < history.len() && history[index].0 <= version.minor() {
            default = history[index].1.default;
            index += 1;
        }
        default
    }
}
