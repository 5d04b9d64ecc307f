//! Upstream's configuration file of the scheduler (`KubeSchedulerConfiguration`, version v1).
//!
//! Its profiles, plugins, plugin arguments, extenders and backoff take effect. Settings for a scheduler that runs as a separate process
//! (its kubeconfig, its leader election) are ignored with a warning.
//!
//! Upstream: `pkg/scheduler/apis/config`.

mod document;
mod extenders;
mod plugin_args;
mod plugin_sets;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use api_machinery::{FieldError, FieldPath};
use document::{Document, ProfileDocument};

use crate::profile::{DEFAULT_NAME, Profile, Profiles};
use crate::queue::Backoff;

const API_VERSION: &str = "kubescheduler.config.k8s.io/v1";
const KIND: &str = "KubeSchedulerConfiguration";

/// The scheduler's configuration. The default matches upstream's.
#[derive(Clone, Default)]
pub struct Configuration {
    pub(crate) profiles: Profiles,
    pub(crate) backoff: Backoff,
    /// Warnings about the settings in the file that have no effect.
    pub(crate) warnings: Vec<String>,
}

impl std::fmt::Debug for Configuration {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let names = self.profiles.iter().map(|profile| profile.name);
        f.debug_set().entries(names).finish()
    }
}

/// The reason why a scheduler configuration file cannot be used. It names the invalid fields, and what would be valid.
#[derive(Debug, thiserror::Error)]
pub enum ConfigurationError {
    /// The scheduler configuration file is not valid YAML, or does not have the expected structure.
    #[error(transparent)]
    Syntax(#[from] config_files::ConfigError),
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Invalid(Vec<FieldError>),
}

impl Configuration {
    /// Parses and validates the text of a scheduler configuration file.
    pub fn parse(text: &str) -> Result<Self, ConfigurationError> {
        let document: Document = config_files::single_document(text)?;
        let mut errors = Vec::new();
        let configuration = read(document, &mut errors);
        if errors.is_empty() { Ok(configuration) } else { Err(ConfigurationError::Invalid(errors)) }
    }
}

fn read(document: Document, errors: &mut Vec<FieldError>) -> Configuration {
    for (name, value, expected) in [("apiVersion", &document.api_version, API_VERSION), ("kind", &document.kind, KIND)]
    {
        if value != expected {
            let path = FieldPath::root(name);
            errors.push(FieldError::not_supported(&path, value.as_str(), &[expected]));
        }
    }
    let extenders = extenders::read(&document.extenders, errors);
    let ignored = extenders::ignored_resources(&document.extenders);
    let mut warnings = document.warnings();
    let backoff = backoff(&document, errors);
    let general = percentage(document.percentage_of_nodes_to_score, &FieldPath::root(PERCENTAGE), errors);
    let mut documents = document.profiles;
    if documents.is_empty() {
        documents.push(ProfileDocument::default());
    }
    if let [only] = documents.as_mut_slice() {
        only.scheduler_name.get_or_insert(DEFAULT_NAME.to_owned());
    }
    let list = FieldPath::root("profiles");
    let mut names = HashSet::new();
    let mut profiles = Vec::new();
    for (at, document) in documents.into_iter().enumerate() {
        let path = list.index(at);
        let mut profile = profile(document, general, &path, &mut warnings, errors);
        let args = Arc::make_mut(&mut profile.args);
        args.extenders.clone_from(&extenders);
        args.node_resources.ignored.extend(ignored.iter().cloned());
        if !names.insert(profile.name) {
            let path = path.child("schedulerName");
            errors.push(FieldError::duplicate(&path, profile.name));
        }
        profiles.push(profile);
    }
    Configuration { profiles: Profiles::new(profiles), backoff, warnings }
}

const PERCENTAGE: &str = "percentageOfNodesToScore";

fn percentage(value: Option<i64>, path: &FieldPath<'_>, errors: &mut Vec<FieldError>) -> Option<usize> {
    let value = value?;
    if !(0..=100).contains(&value) {
        errors.push(FieldError::invalid(path, value, "not in valid range [0-100]"));
    }
    // 0 is upstream's word for a part that depends on the cluster's size.
    usize::try_from(value).ok().filter(|percent| *percent > 0)
}

fn backoff(document: &Document, errors: &mut Vec<FieldError>) -> Backoff {
    let default = Backoff::default();
    // More than a pod ever waits, and little enough to be added to any time.
    let most = Duration::from_secs(u32::MAX.into());
    let seconds = |value: Option<i64>, default: Duration| {
        let seconds = |s: i64| Duration::from_secs(s.try_into().unwrap_or(0));
        value.map_or(default, seconds).min(most)
    };
    let first = seconds(document.pod_initial_backoff_seconds, default.first);
    let longest = seconds(document.pod_max_backoff_seconds, default.longest);
    if first.is_zero() {
        let path = FieldPath::root("podInitialBackoffSeconds");
        let value = document.pod_initial_backoff_seconds.unwrap_or(0);
        errors.push(FieldError::invalid(&path, value, "must be greater than 0"));
    }
    if longest < first {
        let path = FieldPath::root("podMaxBackoffSeconds");
        let detail = "must be greater than or equal to podInitialBackoffSeconds";
        let value = longest.as_secs() as i64;
        errors.push(FieldError::invalid(&path, value, detail));
    }
    Backoff { first, longest }
}

fn profile(
    document: ProfileDocument,
    general: Option<usize>,
    path: &FieldPath<'_>,
    warnings: &mut Vec<String>,
    errors: &mut Vec<FieldError>,
) -> Profile {
    let name = document.scheduler_name.unwrap_or_default();
    if name.is_empty() {
        let detail = "each of several profiles needs the name that its pods give in spec.schedulerName";
        errors.push(FieldError::required(&path.child("schedulerName"), detail));
    }
    let own = document.percentage_of_nodes_to_score;
    let mut profile = Profile {
        name: name.leak(),
        percentage: match own {
            Some(_) => percentage(own, &path.child(PERCENTAGE), errors),
            None => general,
        },
        ..Profile::default()
    };
    let sets = path.child("plugins");
    plugin_sets::apply(&document.plugins, &mut profile, &sets, warnings, errors);
    profile.args = plugin_args::read(&document.plugin_config, path, warnings, errors).into();
    profile
}

#[cfg(test)]
mod tests;
