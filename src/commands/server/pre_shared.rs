//! Sets up this master's API through which a joining machine presents a pre-shared token and receives a join token.

use std::sync::Arc;

use anyhow::Result;
use api_server::{Extension, TASK_FIX};
use control_plane::ControlPlane;
use health::Health;
use masters::Options;
use masters::keys::Keys;
use masters::pre_shared::agent_flag::AgentFlag;
use masters::pre_shared::{Api, Issuer, adopt_flags};
use pki::Pki;

use super::Lifetime;

/// Stores the pre-shared tokens that are given in flags, and registers the API that exchanges them for join tokens. It runs before the API
/// server serves requests, because a joining machine gives up if it is told that the cluster has no pre-shared token.
pub(super) async fn prepare(
    keys: &Keys,
    options: &Options,
    extensions: &mut Vec<Arc<dyn Extension>>,
) -> Result<Issuer> {
    adopt_flags(keys, options).await?;
    let (api, issuer) = Api::new(keys.clone());
    extensions.push(Arc::new(api));
    Ok(issuer)
}

/// Starts the check of `--agent-token`.
pub(super) fn watch_flag(options: &Options, health: &Health, lifetime: &Lifetime) {
    let watch = AgentFlag::of(options).watch(health.clone());
    lifetime.tasks.spawn(lifetime.shutdown.clone().run_until_cancelled_owned(watch));
}

/// Starts the issuer of join tokens. It is called once this master has all the files that a joining master receives.
pub(super) fn start(issuer: Issuer, control_plane: &ControlPlane, pki: Pki, health: &Health, lifetime: &Lifetime) {
    let (admin, stop) = (control_plane.admin(), lifetime.shutdown.clone());
    let check = health.check("token-exchange", TASK_FIX);
    lifetime.tasks.spawn(async move { check.keep_running(stop, || issuer.run(&admin, &pki)).await });
}
