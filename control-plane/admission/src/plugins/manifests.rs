//! Admission webhooks and policies that are loaded from the files in `staticManifestsDir`. They run before those that are stored in the
//! API, and they also see the writes that are exempt from the stored ones. The submodule `objects` decodes and validates the files.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/admission/plugin/manifest`.

mod objects;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::Arc;

use config_files::{ConfigError, Reloadable, decode_kind, require};
use features::{Features, Gate};
use health::Health;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;
use webhook_client::Credentials;

use super::exempt::is_exempt;
use crate::interfaces::Attributes;
use crate::metrics;

const FIELD: &str = "staticManifestsDir";
const ORDER: &str = "staticOrder";
const WEBHOOK_CONFIGURATION: &str = "WebhookAdmissionConfiguration";

/// An admission plugin that can load webhooks or policies from static manifest files.
pub(super) struct Plugin {
    pub name: &'static str,
    /// The `kind` of the plugin's configuration document in an AdmissionConfiguration.
    configuration: &'static str,
    /// The kinds that the plugin's manifest files may contain.
    kinds: &'static [&'static str],
    /// The name of the plugin's health check.
    check: &'static str,
}

pub(super) const MUTATING_WEBHOOKS: Plugin = Plugin {
    name: "MutatingAdmissionWebhook",
    configuration: WEBHOOK_CONFIGURATION,
    kinds: &["MutatingWebhookConfiguration"],
    check: "mutating-webhook-manifests",
};
pub(super) const VALIDATING_WEBHOOKS: Plugin = Plugin {
    name: "ValidatingAdmissionWebhook",
    configuration: WEBHOOK_CONFIGURATION,
    kinds: &["ValidatingWebhookConfiguration"],
    check: "validating-webhook-manifests",
};
pub(super) const MUTATING_POLICIES: Plugin = Plugin {
    name: "MutatingAdmissionPolicy",
    configuration: "MutatingAdmissionPolicyConfiguration",
    kinds: &["MutatingAdmissionPolicy", "MutatingAdmissionPolicyBinding"],
    check: "mutating-policy-manifests",
};
pub(super) const VALIDATING_POLICIES: Plugin = Plugin {
    name: "ValidatingAdmissionPolicy",
    configuration: "ValidatingAdmissionPolicyConfiguration",
    kinds: &["ValidatingAdmissionPolicy", "ValidatingAdmissionPolicyBinding"],
    check: "validating-policy-manifests",
};

impl Plugin {
    pub fn named(name: &str) -> Option<&'static Self> {
        let all = [&MUTATING_WEBHOOKS, &VALIDATING_WEBHOOKS, &MUTATING_POLICIES, &VALIDATING_POLICIES];
        all.into_iter().find(|plugin| plugin.name == name)
    }

    fn decode(&self, document: Value) -> Result<Configuration, ConfigError> {
        decode_kind(document, self.configuration, &["apiserver.config.k8s.io/v1"])
    }

    /// Loads the credentials for webhooks that the plugin's configuration names, if any.
    pub fn credentials(&self, document: &Value) -> Result<Option<Credentials>, ConfigError> {
        const FIELD: &str = "kubeConfigFile";
        let file = self.decode(document.clone())?.kube_config_file;
        if file.as_os_str().is_empty() {
            return Ok(None);
        }
        require(self.configuration == WEBHOOK_CONFIGURATION, FIELD, "policies call no webhook: remove this field")?;
        require(file.is_absolute(), FIELD, "must be an absolute path")?;
        Credentials::load(&file).map(Some).map_err(|error| error.below(FIELD))
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct Configuration {
    static_manifests_dir: PathBuf,
    static_order: Option<StaticOrder>,
    kube_config_file: PathBuf,
}

/// When the mutating webhooks of manifest files run, relative to those of the API.
#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
pub(super) enum StaticOrder {
    #[default]
    StaticFirst,
    StaticLast,
    /// All webhooks run in the order of their configurations' names.
    ByName,
}

/// The objects from a directory of static admission manifests, validated, defaulted and sorted by name.
type Objects = Vec<Arc<Value>>;

/// The webhooks or policies that one admission plugin loads from the files in its `staticManifestsDir`.
#[derive(Clone)]
pub(super) struct Manifests {
    plugin: &'static Plugin,
    objects: Reloadable<Objects>,
    pub(super) order: StaticOrder,
}

impl Manifests {
    /// Decodes a plugin's configuration, and loads the directory that it names, if any.
    pub fn open(plugin: &'static Plugin, document: Value, features: Features) -> Result<Option<Self>, ConfigError> {
        let Configuration { static_manifests_dir: directory, static_order, .. } = plugin.decode(document)?;
        if directory.as_os_str().is_empty() {
            require(static_order.is_none(), ORDER, "may only be set when staticManifestsDir is set")?;
            return Ok(None);
        }
        let order = static_order.unwrap_or_default();
        let is_possible = order == StaticOrder::StaticFirst || plugin.name == MUTATING_WEBHOOKS.name;
        require(is_possible, ORDER, "only mutating webhooks can have another order: remove this field")?;
        require(
            features.enabled(Gate::ManifestBasedAdmissionControlConfig),
            FIELD,
            format!(
                "Kubernetes {features} lacks ManifestBasedAdmissionControlConfig: remove this field until you have raised the cluster's version or switched that gate on"
            ),
        )?;
        require(directory.is_absolute(), FIELD, "must be an absolute path")?;
        let objects = Reloadable::open_directory(&directory, move |files| objects::load(plugin, files, features));
        let objects = objects.map_err(|error| ConfigError::field(FIELD, error))?;
        Ok(Some(Self { plugin, objects, order }))
    }

    /// Returns a digest of the manifest files from which the current webhooks and policies were loaded.
    pub fn hash(&self) -> String {
        self.objects.hash()
    }

    /// Reloads the static admission manifests whenever their directory changes. Never returns.
    pub async fn maintain(&self, health: &Health) {
        let report = |is_valid| metrics::reloaded(self.plugin.name, is_valid, &self.hash());
        report(true);
        let objects = &self.objects;
        objects.watch_with(health, self.plugin.check, report).await;
    }
}

/// Compiled webhooks or policies, in the order in which they run.
pub(super) type Compiled<T> = Arc<[Arc<T>]>;

/// The webhooks or policies from an admission plugin's static manifest files, with a cache of their compiled form.
pub(super) struct StaticHooks<T> {
    manifests: Option<Manifests>,
    /// The last compilation result, with the objects that it was compiled from.
    compiled: Mutex<(Arc<Objects>, Compiled<T>)>,
}

impl<T> StaticHooks<T> {
    pub fn new(manifests: Option<Manifests>) -> Self {
        Self { manifests, compiled: Mutex::new((Arc::default(), Arc::default())) }
    }

    /// Returns the admission hooks that apply to `write`. The hooks from static manifest files come first. They are followed by the
    /// `stored` hooks, which come from API objects, unless the write is exempt from those.
    pub fn for_write(
        &self,
        write: &Attributes,
        mut stored: Compiled<T>,
        compile: impl FnOnce(&[Arc<Value>]) -> Compiled<T>,
    ) -> Compiled<T> {
        if write.is_bootstrap {
            return Arc::default();
        }
        if !stored.is_empty() && is_exempt(write) {
            stored = Arc::default();
        }
        let Some(manifests) = &self.manifests else {
            return stored;
        };
        let mut compiled = self.compiled.lock();
        let objects = manifests.objects.get();
        if !Arc::ptr_eq(&compiled.0, &objects) {
            *compiled = (objects.clone(), compile(&objects));
        }
        compiled.1.iter().chain(stored.iter()).cloned().collect()
    }
}
