//! Parses and validates a namespace's Pod Security labels, which set the level for each of the modes `enforce`, `audit` and `warn`.

use std::fmt;

use api_machinery::{FieldError, FieldPath, ObjectExt};
use serde_json::Value;

const PREFIX: &str = "pod-security.kubernetes.io/";
pub(super) const LEVELS: &str = "must be one of privileged, baseline, restricted";
pub(super) const VERSIONS: &str = "must be \"latest\" or \"v1.x\"";
pub(super) const MODES: [&str; 3] = ["enforce", "audit", "warn"];

/// A level of the Pod Security Standards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Level {
    #[default]
    Privileged,
    Baseline,
    Restricted,
}

impl Level {
    pub(super) fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "privileged" => Self::Privileged,
            "baseline" => Self::Baseline,
            "restricted" => Self::Restricted,
            _ => return None,
        })
    }
}

/// The level and version of the Pod Security Standards for one mode. `Display` formats it as in messages, such as `baseline:latest`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Policy {
    pub(super) level: Level,
    /// The version of the Pod Security Standards to apply: the N of `v1.N`, or `None` for `latest`.
    pub(super) minor: Option<u32>,
}

impl fmt::Display for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let level = match self.level {
            Level::Privileged => "privileged",
            Level::Baseline => "baseline",
            Level::Restricted => "restricted",
        };
        match self.minor {
            Some(minor) => write!(f, "{level}:v1.{minor}"),
            None => write!(f, "{level}:latest"),
        }
    }
}

fn label<'a>(namespace: &'a Value, name: &str) -> Option<&'a str> {
    let labels = namespace.map(&["metadata", "labels"])?;
    labels.get(&format!("{PREFIX}{name}"))?.as_str()
}

/// The Pod Security policy of each mode: enforce, audit and warn.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Policies {
    pub(super) enforce: Policy,
    pub(super) audit: Policy,
    pub(super) warn: Policy,
}

impl Policies {
    /// Returns these default policies, overridden by the namespace's labels.
    pub(super) fn in_namespace(self, namespace: &Value) -> Self {
        let of = |mode, version, default: Policy, unknown| Policy {
            level: label(namespace, mode).map_or(default.level, |name| Level::parse(name).unwrap_or(unknown)),
            minor: label(namespace, version).map_or(default.minor, minor_version),
        };
        // A level that cannot be read is enforced as the strictest, and warns of nothing.
        let enforce = of("enforce", "enforce-version", self.enforce, Level::Restricted);
        let warn_follows = label(namespace, "warn").is_none()
            && label(namespace, "enforce").and_then(Level::parse) > Some(self.warn.level);
        let warn = if warn_follows { enforce } else { self.warn };
        Self {
            enforce,
            audit: of("audit", "audit-version", self.audit, Level::Privileged),
            warn: of("warn", "warn-version", warn, Level::Privileged),
        }
    }
}

pub(super) fn minor_version(text: &str) -> Option<u32> {
    let digits = text.strip_prefix("v1.")?;
    digits.parse().ok().filter(|minor: &u32| minor.to_string() == digits)
}

pub(super) fn is_version(text: &str) -> bool {
    text == "latest" || minor_version(text).is_some()
}

/// Returns the validation errors of a namespace's Pod Security labels.
pub(super) fn label_errors(namespace: &Value) -> Vec<FieldError> {
    let metadata = FieldPath::root("metadata");
    let labels = metadata.child("labels");
    let mut errors = Vec::new();
    for mode in MODES {
        if let Some(level) = label(namespace, mode).filter(|l| Level::parse(l).is_none()) {
            errors.push(FieldError::invalid(&labels.key(&format!("{PREFIX}{mode}")), level, LEVELS));
        }
        let name = format!("{mode}-version");
        if let Some(version) = label(namespace, &name).filter(|v| !is_version(v)) {
            errors.push(FieldError::invalid(&labels.key(&format!("{PREFIX}{name}")), version, VERSIONS));
        }
    }
    errors
}
