//! Connects the exchange of pre-shared tokens with this master's store and API.

use std::sync::Arc;

use anyhow::Result;
use api_server::{Extension, TASK_FIX};
use control_plane::ControlPlane;
use health::Health;
use masters::Options;
use masters::pre_shared::{Api, Issuer, adopt_flags};
use pki::Pki;
use raft_store::Store;

use super::Lifetime;

/// Stores the pre-shared tokens of the flags, and registers the API of the token exchange. It runs before the API is served, because a
/// joining machine gives up if it hears that the cluster has no token.
pub(super) async fn prepare(
    store: &Store,
    options: &Options,
    extensions: &mut Vec<Arc<dyn Extension>>,
) -> Result<Issuer> {
    let server = options.data_dir.join("server");
    adopt_flags(store, &server, options).await?;
    let (api, issuer) = Api::new(store.clone(), server);
    extensions.push(Arc::new(api));
    Ok(issuer)
}

/// Starts the issuer of join tokens. It is called once this master has all the files that a joining master receives.
pub(super) fn start(
    issuer: Issuer,
    control_plane: &ControlPlane,
    pki: Pki,
    health: &Health,
    lifetime: &Lifetime,
) {
    let (admin, stop) = (control_plane.admin(), lifetime.shutdown.clone());
    let check = health.check("token-exchange", TASK_FIX);
    lifetime
        .tasks
        .spawn(async move { check.keep_running(stop, || issuer.run(&admin, &pki)).await });
}
