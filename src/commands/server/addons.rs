//! Starts the add-on controller, and gives it this master's manifests folder, API server and store.

use std::path::Path;

use control_plane::{ControlPlane, Leadership};
use futures::FutureExt;
use raft_store::Store;

use super::{Lifetime, ResolvedConfig};
use crate::cli::ServerArgs;

pub(super) fn start(
    args: &ServerArgs,
    resolved: &ResolvedConfig,
    store: &Store,
    control_plane: &ControlPlane,
    leadership: Leadership,
    lifetime: &Lifetime,
) {
    let store = store.clone();
    let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let helm = addons::HelmConfig {
        find_program: node::find_program,
        directory: absolute(&args.data_dir.join("server")),
        kubeconfig: absolute(control_plane.kubeconfig()),
        api: control_plane.local_address(),
    };
    let config = addons::Config {
        folder: args.data_dir.join("server/manifests"),
        bundled: args.bundled_manifests(),
        disabled: args.disabled_manifests(),
        name: resolved.node_name.clone(),
        cluster_id: store.status().cluster_id,
        masters: Box::new(move || names(store.clone()).boxed()),
        leadership,
        helm: (!args.addons.disable_helm_controller).then_some(helm),
        backend: control_plane.backend(),
        health: resolved.health.clone(),
    };
    lifetime.tasks.spawn(addons::run(config, lifetime.shutdown.clone()));
}

async fn names(store: Store) -> Option<addons::Masters> {
    let members = store.members(false).await.ok()?;
    Some(members.into_iter().map(|member| member.name).collect())
}
