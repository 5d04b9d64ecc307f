//! Tests authorization: accounts with few permissions try every verb on every route that discovery lists.
//!
//! The tests name no resource, so a new kind, version or subresource is checked as soon as discovery shows it. A kind whose smallest valid
//! object needs more than a name must have a line in `examples.json`, and `writes.rs` must list what each subresource may change. Otherwise
//! the tests fail.

mod account;
mod builtin;
mod custom;
mod logins;
mod reads;
mod routes;
mod verbs;
mod writes;

use anyhow::{Result, ensure};
use tests::{Cluster, IdentityProvider};

use account::Api;
use routes::{Fixture, discover};

/// The number of requests that the test sends concurrently.
const CONCURRENCY: usize = 24;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_api_route_needs_its_own_permission_and_that_permission_grants_nothing_more() -> Result<()> {
    let provider = IdentityProvider::start()?;
    let flags = logins::flags(&provider)?;
    let flags = Vec::from_iter(flags.iter().map(String::as_str));
    let cluster = Cluster::control_plane_and(&flags)?;
    let outside = Api::new(cluster.anonymous_client().await?);
    let api = Api::new(cluster.client_without_retries().await?);
    custom::define(&api).await?;
    let resources = discover(&api).await?;
    let fixture = Fixture::create(&api, &resources).await?;
    let results = [
        verbs::one_permission_opens_one_route(&api, &resources, &fixture).await,
        builtin::accounts_of_every_cluster(&api, &resources).await,
        logins::every_login_has_its_permissions_and_no_more(&api, &outside, &provider, &resources).await,
        reads::a_namespace_shows_its_own(&api, &resources, &fixture).await,
        writes::nothing_is_made_without_create(&api, &resources).await,
        writes::subresources_change_their_part(&api, &resources, &fixture).await,
    ];
    let wrong = results.into_iter().filter_map(Result::err);
    let wrong: Vec<String> = wrong.map(|error| format!("{error:#}")).collect();
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}
