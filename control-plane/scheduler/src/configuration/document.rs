//! The scheduler's configuration file as it is deserialized, before validation.
//!
//! Upstream: `staging/src/k8s.io/kube-scheduler/config/v1`.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use super::extenders::ExtenderDocument;

/// A deserialized `KubeSchedulerConfiguration` file.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Document {
    pub api_version: String,
    pub kind: String,
    #[serde(default)]
    pub profiles: Vec<ProfileDocument>,
    pub percentage_of_nodes_to_score: Option<i64>,
    pub pod_initial_backoff_seconds: Option<i64>,
    pub pod_max_backoff_seconds: Option<i64>,
    #[serde(default)]
    pub extenders: Vec<ExtenderDocument>,
    // For a scheduler that is a process of its own.
    parallelism: Option<Value>,
    leader_election: Option<Value>,
    client_connection: Option<Value>,
    enable_profiling: Option<Value>,
    enable_contention_profiling: Option<Value>,
    delay_cache_until_active: Option<Value>,
}

impl Document {
    /// Returns a warning for each field that is set but has no effect.
    pub fn warnings(&self) -> Vec<String> {
        let fields = [
            ("parallelism", &self.parallelism),
            ("leaderElection", &self.leader_election),
            ("clientConnection", &self.client_connection),
            ("enableProfiling", &self.enable_profiling),
            ("enableContentionProfiling", &self.enable_contention_profiling),
            ("delayCacheUntilActive", &self.delay_cache_until_active),
        ];
        let written = fields.iter().filter(|(_, value)| value.is_some());
        let warning = |name: &str| format!("{name}: has no effect, the scheduler is part of the server");
        written.map(|(name, _)| warning(name)).collect()
    }
}

/// One entry of `profiles` in the scheduler's configuration file.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct ProfileDocument {
    pub scheduler_name: Option<String>,
    pub percentage_of_nodes_to_score: Option<i64>,
    #[serde(default)]
    pub plugins: PluginSets,
    #[serde(default)]
    pub plugin_config: Vec<PluginConfig>,
}

/// The enabled and disabled plugins, by extension point.
pub type PluginSets = BTreeMap<String, PluginSet>;

/// The plugins that are enabled and disabled at one extension point.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PluginSet {
    #[serde(default)]
    pub enabled: Vec<Plugin>,
    #[serde(default)]
    pub disabled: Vec<Plugin>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plugin {
    pub name: String,
    pub weight: Option<i64>,
}

/// Settings of one plugin.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PluginConfig {
    pub name: String,
    #[serde(default)]
    pub args: Value,
}
