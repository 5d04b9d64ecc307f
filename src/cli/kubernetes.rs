//! The flags that choose the version of Kubernetes and its feature gates, and those of `xebec cluster kubernetes-version`.

use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use cluster_settings::{ClusterSettings, FEATURE_GATES, KUBERNETES_VERSION};
use features::{KubernetesVersion, Rejection, Switch, Switches};

use super::node_loss::time;
use super::{ClusterArgs, Output};

/// The flags of `xebec server` and `xebec run` that choose the Kubernetes version and feature gates.
#[derive(Args, Debug, Clone)]
pub struct FeatureArgs {
    /// Version of Kubernetes of a new cluster, as MAJOR.MINOR [default: the newest]. `xebec cluster kubernetes-version` changes it later.
    #[arg(long, visible_alias = "emulated-version", value_name = "VERSION")]
    pub kubernetes_version: Option<KubernetesVersion>,
    /// Feature gates of the whole cluster, as NAME=BOOL. A gate that Xebec cannot switch must be given the value that it has.
    #[arg(long, value_name = "GATES", value_delimiter = ',', value_parser = switch)]
    pub feature_gates: Vec<Switch>,
}

fn switch(item: &str) -> Result<Switch, Rejection> {
    let switch: Switch = item.parse()?;
    switch.check_any().map(|()| switch)
}

impl FeatureArgs {
    /// The cluster settings that these flags name.
    pub fn values(&self) -> [(&'static str, Option<String>); 2] {
        let gates = Switches::from_iter(self.feature_gates.clone()).to_string();
        [
            (KUBERNETES_VERSION, self.kubernetes_version.map(Into::into)),
            (FEATURE_GATES, (!gates.is_empty()).then_some(gates)),
        ]
    }

    /// Applies these flags to the settings of a test cluster. Fails for a gate that its version cannot obey.
    pub fn apply(&self, settings: &mut ClusterSettings) -> Result<()> {
        let version = self.kubernetes_version;
        settings.kubernetes_version = version.unwrap_or(settings.kubernetes_version);
        for item in &self.feature_gates {
            let checked = item.check(settings.kubernetes_version);
            checked.context("--feature-gates")?;
        }
        if !self.feature_gates.is_empty() {
            settings.feature_gates = Switches::from_iter(self.feature_gates.clone());
        }
        Ok(())
    }

    /// Logs each gate that a cluster of `version` cannot obey. A master starts anyway, because the version changes without its flags.
    pub fn warn_about_gates(&self, version: KubernetesVersion) {
        let rejections = self.feature_gates.iter();
        for why in rejections.filter_map(|item| item.check(version).err()) {
            tracing::warn!("--feature-gates has no effect in Kubernetes {version}: {why}");
        }
    }
}

/// Flags of `xebec cluster kubernetes-version`.
#[derive(Args, Debug, Clone)]
pub struct KubernetesVersionArgs {
    /// The version to go to, as MAJOR.MINOR: one minor higher or lower than the cluster's.
    #[arg(value_name = "VERSION")]
    target: Option<KubernetesVersion>,
    /// Only list what is in the way.
    #[arg(long, requires = "target")]
    dry_run: bool,
    /// How long to wait for the masters, and then for the nodes.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = time)]
    timeout: Duration,
    /// Output format.
    #[arg(long, short, value_name = "FORMAT", value_enum, default_value_t = Output::Text)]
    output: Output,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl KubernetesVersionArgs {
    pub fn options(&self) -> admin::kubernetes_version::Options {
        admin::kubernetes_version::Options {
            cluster: self.cluster.access(),
            version: self.target,
            dry_run: self.dry_run,
            timeout: self.timeout,
            output: self.output.into(),
        }
    }
}
