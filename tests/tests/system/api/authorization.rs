//! Who may see and change what: every route that discovery lists, with every verb, by accounts with few rights.
//!
//! Nothing here names a resource: a new kind, version or subresource is judged as soon as discovery shows it. A kind whose
//! smallest valid object is more than a name has a line in `examples.json`, and a subresource says in `writes.rs` what it
//! may change; without that the tests fail.

mod account;
mod custom;
mod reads;
mod routes;
mod standing;
mod verbs;
mod writes;

use anyhow::{Result, ensure};
use tests::Cluster;

use account::Api;
use routes::{Fixture, discover};

/// Requests that are under way at once.
const AT_ONCE: usize = 24;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_route_asks_for_its_own_right_and_shows_and_changes_no_more() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let api = Api::new(cluster.client_that_asks_once().await?);
    custom::define(&api).await?;
    let resources = discover(&api).await?;
    let fixture = Fixture::create(&api, &resources).await?;
    let judged = [
        verbs::one_right_opens_one_route(&api, &resources, &fixture).await,
        standing::accounts_of_every_cluster(&api, &resources).await,
        reads::a_namespace_shows_its_own(&api, &resources, &fixture).await,
        writes::nothing_is_made_without_create(&api, &resources).await,
        writes::subresources_change_their_part(&api, &resources, &fixture).await,
    ];
    let wrong = judged.into_iter().filter_map(Result::err);
    let wrong: Vec<String> = wrong.map(|error| format!("{error:#}")).collect();
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}
