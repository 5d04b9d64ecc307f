//! addons: applies each object of the manifests in `DATA_DIR/server/manifests` when its definition changes, and prunes the objects that
//! an edit has removed.
//!
//! Every master reads its own folder (`folder`, `manifest`) and publishes what changed there (`publish`) in one Secret for each file
//! (`addon`, `secrets`). Only the leader applies the manifests (`reconcile`), so masters whose folders differ do not overwrite each other's
//! objects (docs/adr/0094). Only the objects of bundled manifests are restored when somebody else changes them.
//!
//! An object is deleted only if a master saw an edit remove it from a manifest (`removals`), an add-on created it, and its deletion would
//! lose no data (`prune`). Any other object is left for the administrator to delete (`held`). The releases of HelmCharts (`helm`) follow
//! the same rule.

mod addon;
mod folder;
mod gateway_api;
mod helm;
mod manifest;
#[cfg(test)]
mod model_test;
mod objects;
mod problems;
mod prune;
mod prune_exemptions;
mod publish;
mod reconcile;
mod rejection;
mod removals;
mod rollback;
mod secrets;
mod traefik;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use api_client::{Backend, Client, User};
use api_server::TASK_FIX;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use health::Health;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub use gateway_api::{GATEWAY_CRDS, GatewayCrdsError, read_gateway_crds};
pub use helm::HelmConfig;
pub use objects::FIELD_MANAGER;
pub use prune_exemptions::{HeldBack, held_back};
pub use rollback::{EnforcedManifest, enforced_after_rollback};
pub use secrets::TYPE as SECRET_TYPE;
pub use traefik::{TRAEFIK, TRAEFIK_GATEWAY, TRAEFIK_WITH_GATEWAY};

/// The names of the cluster's masters, also of those that are down.
pub type Masters = BTreeSet<String>;

/// The configuration of the add-on controller on one master.
pub struct Config {
    pub folder: PathBuf,
    /// The bundled manifests that command-line flags enable. Each entry holds the flag's name, including its dashes, and the manifest's
    /// text. They are treated like files in the manifests folder.
    pub bundled: Vec<(&'static str, String)>,
    /// The manifests that `--disable` names, each by its file's name without the extension, or by a subfolder.
    pub disabled: Vec<String>,
    /// This master's name.
    pub name: String,
    /// The id of the datastore, which changes with every restore.
    pub cluster_id: u64,
    /// A function that returns the names of the cluster's masters, or `None` while they are not known.
    pub masters: Box<dyn Fn() -> BoxFuture<'static, Option<Masters>> + Send + Sync>,
    /// The fencing token of the current leadership term, or `None` while this master does not lead.
    pub leadership: watch::Receiver<Option<Bytes>>,
    pub backend: Arc<dyn Backend>,
    pub health: Health,
    /// The settings for running Helm. `None` disables the HelmChart controller.
    pub helm: Option<HelmConfig>,
}

/// Runs the add-on controller until `stop` is cancelled.
pub fn run(config: Config, stop: CancellationToken) -> BoxFuture<'static, ()> {
    let check = config.health.check("addon-controller", TASK_FIX);
    let config = Arc::new(config);
    let start = move || run_once(config.clone()).boxed();
    check.keep_running(stop, start).boxed()
}

async fn run_once(config: Arc<Config>) {
    // A manifest may grant any role.
    let client_of = |name: &str| {
        let user = User { name: name.into(), groups: vec!["system:masters".into(), "system:authenticated".into()] };
        Client::new(config.backend.clone(), Arc::new(user))
    };
    // The journal records the patches of manifests, but not those with which the Helm controller notes its progress.
    let client = client_of("system:xebec-addons");
    let helm_client = client_of("system:xebec-helm");
    let (sender, stored) = watch::channel(None);
    tokio::select! {
        () = secrets::watch(&client, sender) => {}
        () = helm::run(&config, &helm_client) => {}
        () = publish::run(&config, &client, stored.clone()) => {}
        () = reconcile::run(&config, &client, stored) => {}
    }
}
