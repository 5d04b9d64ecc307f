//! The workloads that need the attention of the cluster's users. They are not problems of the cluster, so they do not affect the exit
//! status.

use std::time::Duration;

use addons::HeldBack;
use anyhow::Result;
use k8s_openapi::api::core::v1::Secret;
use kube::api::ListParams;
use kube::{Api, Client};
use ui::Sources;

use super::Status;

/// The maximum number of failing workloads that `xebec status` lists in its text output.
pub const MAX_SHOWN: usize = 10;
const TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn add(status: &mut Status, client: &Client) {
    let sources = Sources::new(client.clone(), None).await;
    if tokio::time::timeout(TIMEOUT, sources.read_failing(MAX_SHOWN)).await.is_err() {
        status.notes.push("Not all workloads were listed in time; see `xebec ui`.".into());
    }
    status.workloads = sources.failing();
}

/// Returns the add-on objects that were removed from their manifest but have not been pruned.
pub async fn held_back(client: &Client) -> Result<Vec<HeldBack>> {
    let of_addons = ListParams::default().fields(&format!("type={}", addons::SECRET_TYPE)).match_any();
    let mut held = Vec::new();
    for secret in Api::<Secret>::namespaced(client.clone(), "kube-system").list(&of_addons).await? {
        held.extend(addons::held_back(&serde_json::to_vec(&secret)?));
    }
    Ok(held)
}
