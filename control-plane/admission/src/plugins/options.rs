//! The options that decide which admission plugins run, and the AdmissionConfiguration that configures them.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/server/options/admission.go`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};

use config_files::{APISERVER_CONFIG, ConfigError, beside, decode_kind, each, parse, read, require};
use features::Features;
use futures::future::join_all;
use health::Health;
use serde::Deserialize;
use serde_json::Value;
use webhook_client::Credentials;

use super::manifests::{Manifests, Plugin};
use super::webhooks::FailingWebhooks;
use super::{
    event_rate_limit, image_policy, pod_node_selector, pod_security, pod_toleration_restriction, resource_quota,
};

const ENABLE: &str = "--enable-admission-plugins";
const DISABLE: &str = "--disable-admission-plugins";

pub(super) const OFF_BY_DEFAULT: [&str; 9] = [
    "AlwaysPullImages",
    "DenyServiceExternalIPs",
    "EventRateLimit",
    "ExtendedResourceToleration",
    "ImagePolicyWebhook",
    "LimitPodHardAntiAffinityTopology",
    "OwnerReferencesPermissionEnforcement",
    "PodNodeSelector",
    "PodTolerationRestriction",
];

/// The admission plugins that are enabled by default and can be disabled. Xebec's other default admission steps cannot be disabled, because
/// they are not plugins in Kubernetes.
pub(super) const ON_BY_DEFAULT: [&str; 24] = [
    "CertificateApproval",
    "CertificateSigning",
    "CertificateSubjectRestriction",
    "ClusterTrustBundleAttest",
    "DefaultIngressClass",
    "DefaultStorageClass",
    "DefaultTolerationSeconds",
    "LimitRanger",
    "MutatingAdmissionPolicy",
    "MutatingAdmissionWebhook",
    "NamespaceLifecycle",
    "NodeRestriction",
    "PersistentVolumeClaimResize",
    "PodResizeValidator",
    "PodSecurity",
    "PodTopologyLabels",
    "Priority",
    "ResourceQuota",
    "RuntimeClass",
    "ServiceAccount",
    "StorageObjectInUseProtection",
    "TaintNodesByCondition",
    "ValidatingAdmissionPolicy",
    "ValidatingAdmissionWebhook",
];

/// The Kubernetes admission plugins that would add nothing to what the default plugins already do.
const REDUNDANT: [&str; 2] = ["AlwaysAdmit", "NamespaceExists"];
/// The Kubernetes admission plugins that Xebec does not implement. Flags may still name them as disabled.
const ABSENT: [&str; 5] = [
    "AlwaysDeny",
    "NamespaceAutoProvision",
    "NodeDeclaredFeatureValidator",
    "PodGroupProtection",
    "PodGroupWorkloadExists",
];

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Document {
    plugins: Vec<PluginSpec>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PluginSpec {
    name: String,
    path: Option<PathBuf>,
    configuration: Option<Value>,
}

/// The enabled admission plugins and their configuration. The default is that of a server without flags. Options with the same effect have
/// the same `Debug` form.
#[derive(Clone, Default)]
pub struct AdmissionOptions {
    /// The names of the admission plugins that are enabled although they are off by default, or disabled although they are on by default.
    switched: BTreeSet<String>,
    pub(super) pod_security: pod_security::Configuration,
    pub(super) event_limits: event_rate_limit::Configuration,
    pub(super) node_selectors: pod_node_selector::Configuration,
    pub(super) tolerations: pod_toleration_restriction::Configuration,
    pub(super) image_policy: Option<image_policy::Configuration>,
    pub(super) limited_resources: resource_quota::Configuration,
    /// The credentials that a plugin presents to its webhooks, by its name.
    credentials: BTreeMap<&'static str, Credentials>,
    /// The webhooks and policies that are defined in static manifest files instead of API objects, keyed by the name of the admission
    /// plugin that runs them.
    manifests: BTreeMap<&'static str, Manifests>,
    pub(super) failing_webhooks: FailingWebhooks,
}

/// Formats the admission options as text, which masters compare to check that they have the same options. They do so even if they run
/// different versions of Xebec. The text leaves out the webhooks and policies from static manifest files, because those change while a
/// master runs.
impl fmt::Debug for AdmissionOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = f.debug_struct("AdmissionOptions");
        text.field("switched", &self.switched)
            .field("pod_security", &self.pod_security)
            .field("event_limits", &self.event_limits)
            .field("node_selectors", &self.node_selectors)
            .field("tolerations", &self.tolerations)
            .field("image_policy", &self.image_policy);
        if !self.limited_resources.is_empty() {
            text.field("limited_resources", &self.limited_resources);
        }
        if !self.credentials.is_empty() {
            text.field("with_credentials", &self.credentials.keys());
        }
        text.finish()
    }
}

impl AdmissionOptions {
    /// Builds the options from the lists of enabled and disabled plugins and from `--admission-control-config-file`.
    pub fn load(
        enable: &[String],
        disable: &[String],
        file: Option<&Path>,
        features: Features,
    ) -> Result<Self, ConfigError> {
        let mut options = Self::default();
        options.switch(ENABLE, enable, &OFF_BY_DEFAULT, &ON_BY_DEFAULT)?;
        options.switch(DISABLE, disable, &ON_BY_DEFAULT, &[&OFF_BY_DEFAULT[..], &ABSENT].concat())?;
        if let Some(both) = enable.iter().find(|name| !name.is_empty() && disable.contains(name)) {
            return Err(ConfigError::field(ENABLE, format!("{both} is also in {DISABLE}")));
        }
        let configured = match file {
            Some(file) => options.configure_all(&read(file)?, file, features).map_err(|error| error.in_file(file))?,
            None => BTreeSet::new(),
        };
        for name in ["EventRateLimit", "ImagePolicyWebhook"] {
            let reason = format!("{name} needs a configuration in --admission-control-config-file");
            require(!options.is_enabled(name) || configured.contains(name), ENABLE, reason)?;
        }
        Ok(options)
    }

    /// Returns the hash of the manifests in effect for each plugin that has a `staticManifestsDir`, or `None` if no plugin has one.
    pub fn manifest_hashes(&self) -> Option<BTreeMap<&'static str, String>> {
        let hashes = self.manifests.iter().map(|(name, one)| (*name, one.hash()));
        (!self.manifests.is_empty()).then(|| hashes.collect())
    }

    /// Reloads the static manifests when they change, and reports their failures and those of webhooks to `health`. Never returns.
    pub async fn maintain(&self, health: &Health) {
        let all = Vec::from_iter(self.manifests.values().map(|one| one.maintain(health)));
        tokio::join!(join_all(all), self.failing_webhooks.report(health));
    }

    pub(super) fn manifests_of(&self, plugin: &Plugin) -> Option<Manifests> {
        self.manifests.get(plugin.name).cloned()
    }

    pub(super) fn credentials_of(&self, plugin: &Plugin) -> Option<Credentials> {
        self.credentials.get(plugin.name).cloned()
    }

    pub(super) fn is_enabled(&self, name: &str) -> bool {
        OFF_BY_DEFAULT.contains(&name) == self.switched.contains(name)
    }

    fn switch(
        &mut self,
        flag: &str,
        names: &[String],
        changed: &[&str],
        unchanged: &[&str],
    ) -> Result<(), ConfigError> {
        for name in names.iter().map(|name| name.trim()).filter(|name| !name.is_empty()) {
            if changed.contains(&name) {
                self.switched.insert(name.to_owned());
            } else if !unchanged.contains(&name) && !REDUNDANT.contains(&name) {
                return Err(ConfigError::field(
                    flag,
                    format!("there is no plugin {name}; choose from {}", changed.join(", ")),
                ));
            }
        }
        Ok(())
    }

    /// Applies an AdmissionConfiguration, and returns the names of the plugins that it configures.
    fn configure_all(&mut self, text: &str, file: &Path, features: Features) -> Result<BTreeSet<String>, ConfigError> {
        let document: Document = decode_kind(parse(text)?, "AdmissionConfiguration", &APISERVER_CONFIG)?;
        let mut names = BTreeSet::new();
        each("plugins", document.plugins, |PluginSpec { name, path, configuration }| {
            require(names.insert(name.clone()), "name", "another item has the same")?;
            match (configuration, path.map(|path| beside(file, &path))) {
                (Some(document), _) => {
                    self.configure(&name, document, file, features).map_err(|error| error.below("configuration"))
                }
                (None, Some(path)) => {
                    let configured =
                        parse(&read(&path)?).and_then(|document| self.configure(&name, document, &path, features));
                    configured.map_err(|error| error.in_file(&path))
                }
                (None, None) => Err(ConfigError::field("configuration", "required unless path is set")),
            }
        })?;
        Ok(names)
    }

    fn configure(&mut self, plugin: &str, document: Value, file: &Path, features: Features) -> Result<(), ConfigError> {
        match plugin {
            _ if !self.is_enabled(plugin) => tracing::warn!(
                plugin,
                "the configuration of an admission plugin has no effect: the plugin is not enabled"
            ),
            "PodSecurity" => self.pod_security = pod_security::Configuration::decode(document)?,
            "EventRateLimit" => self.event_limits = event_rate_limit::Configuration::decode(document)?,
            "PodNodeSelector" => self.node_selectors = pod_node_selector::Configuration::decode(document)?,
            "PodTolerationRestriction" => {
                self.tolerations = pod_toleration_restriction::Configuration::decode(document)?
            }
            "ImagePolicyWebhook" => self.image_policy = Some(image_policy::Configuration::decode(document, file)?),
            "ResourceQuota" => self.limited_resources = resource_quota::Configuration::decode(document)?,
            _ => {
                let why = format!("no configuration of {plugin} is supported: remove this item");
                let plugin = Plugin::named(plugin).ok_or_else(|| ConfigError::field("kind", why))?;
                self.credentials.extend(plugin.credentials(&document)?.map(|one| (plugin.name, one)));
                let manifests = Manifests::open(plugin, document, features)?;
                self.manifests.extend(manifests.map(|one| (plugin.name, one)));
            }
        }
        Ok(())
    }
}
