//! The PodSecurityConfiguration. It sets the default Pod Security policies for namespaces that have no Pod Security labels, and lists the
//! exemptions from all policies.

use std::collections::BTreeMap;

use api_machinery::ObjectExt;
use config_files::{ConfigError, decode_kind, require};
use serde::Deserialize;
use serde_json::Value;

use super::policy::{LEVELS, Level, MODES, Policies, Policy, VERSIONS, is_version, minor_version};

const API_VERSIONS: [&str; 3] = [
    "pod-security.admission.config.k8s.io/v1",
    "pod-security.admission.config.k8s.io/v1beta1",
    "pod-security.admission.config.k8s.io/v1alpha1",
];

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Document {
    defaults: BTreeMap<String, String>,
    exemptions: Exemptions,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Exemptions {
    usernames: Vec<String>,
    namespaces: Vec<String>,
    runtime_classes: Vec<String>,
}

impl Exemptions {
    /// Returns the reason why a pod is exempt, in the words of the audit log, or `None` if it is not exempt.
    pub(super) fn reason(&self, namespace: &str, user: &str, pod: &Value) -> Option<&'static str> {
        let reasons = [
            ("namespace", &self.namespaces, namespace),
            ("user", &self.usernames, user),
            ("runtimeClass", &self.runtime_classes, pod.text(&["spec", "runtimeClassName"])),
        ];
        let found = reasons.into_iter().find(|(_, list, name)| !name.is_empty() && list.iter().any(|one| one == name));
        found.map(|(reason, ..)| reason)
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Configuration {
    pub(super) defaults: Policies,
    pub(super) exemptions: Exemptions,
}

impl Configuration {
    pub(crate) fn decode(document: Value) -> Result<Self, ConfigError> {
        let Document { mut defaults, exemptions } = decode_kind(document, "PodSecurityConfiguration", &API_VERSIONS)?;
        let [enforce, audit, warn] = MODES.map(|mode| {
            let mut take = |field: &str, default: &str| {
                defaults.remove(field).filter(|text| !text.is_empty()).unwrap_or(default.into())
            };
            let (level, version) = (take(mode, "privileged"), take(&format!("{mode}-version"), "latest"));
            require(is_version(&version), &format!("defaults.{mode}-version"), VERSIONS)?;
            let policy = Level::parse(&level).map(|level| Policy { level, minor: minor_version(&version) });
            policy.ok_or_else(|| ConfigError::field(format!("defaults.{mode}"), LEVELS))
        });
        if let Some(field) = defaults.keys().next() {
            let expected = "unknown field, expected enforce, audit or warn, or one of them with -version";
            return Err(ConfigError::field(format!("defaults.{field}"), expected));
        }
        Ok(Self { defaults: Policies { enforce: enforce?, audit: audit?, warn: warn? }, exemptions })
    }
}
