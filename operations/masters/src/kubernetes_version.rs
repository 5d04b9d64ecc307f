//! Changes of the cluster's Kubernetes version and feature gates (ADR 0145).
//!
//! Both are settings of the cluster, and a master reads them once, at its start. After a change the masters restart one at a time
//! (`follower`), and the cluster's stored settings record which of them have applied it (`rollout`). The API raises and lowers the version
//! (`api`), unless a check finds a reason against the change (`obstacles`).

mod api;
mod follower;
mod obstacles;
mod rollout;

use api_machinery::{Reason, Status};
use cluster_settings::Values;
use raft_store::Store;

use crate::settings::{KEY, Record};
use crate::version::{self, Version};
pub(crate) use api::Api;
pub use api::{Change, Listing, Master, PATH};
pub use follower::Follower;
pub(crate) use obstacles::{NODES, each};
pub(crate) use rollout::Rollout;

/// The key, among the settings of a join request, that holds the joining master's version.
pub(crate) const JOINING_VERSION: &str = "xebec-version";

/// Rejects a joining master whose Xebec version is too old for the cluster's Kubernetes version, before it becomes a member of the store.
pub(crate) async fn check_join(store: &Store, settings: &Values) -> Result<(), Status> {
    let record = crate::json_key::get::<Record>(store, KEY).await;
    let record = record.map_err(|error| Status::service_unavailable(error.to_string()))?;
    let Some((_, record)) = record else {
        return Ok(());
    };
    let needed = version::first_with(record.settings.kubernetes_version);
    let joining = settings.get(JOINING_VERSION);
    if joining.is_some_and(|text| text.parse::<Version>().is_ok_and(|has| has >= needed)) {
        return Ok(());
    }
    let kubernetes = record.settings.kubernetes_version;
    let why = format!("the cluster has Kubernetes {kubernetes}, and needs Xebec {needed} or later");
    Err(Status::new(409, Reason::Conflict, why))
}

/// Returns the names of the masters that are members of the store, without the witness and without masters that have never started.
pub(crate) fn members(store: &Store) -> Vec<String> {
    let members = store.status().members.into_iter();
    let masters = members.filter(|one| !one.name.is_empty() && !store.is_witness(one.id));
    masters.map(|master| master.name).collect()
}
