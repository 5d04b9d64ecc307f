//! Deletes this node's ResourceSlices of a driver that is gone, so that no more pods are scheduled for its devices.
//!
//! Upstream: `pkg/kubelet/cm/dra/plugin/dra_plugin_manager.go`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use k8s_openapi::api::resource::v1::ResourceSlice;
use kube::api::{Api, DeleteParams, ListParams};
use node_core::api;
use tokio::time::{Instant, sleep, sleep_until};

use super::Dra;

/// How long a DRA driver may be absent before its ResourceSlices are deleted. The same time is allowed after a start of the agent. Failed
/// API calls are retried at this interval too.
const WIPING_DELAY: Duration = Duration::from_secs(30);

impl Dra {
    /// Deletes this node's ResourceSlices of DRA drivers that have been gone for too long. Never returns.
    pub(in crate::devices) async fn wipe_slices(&self, node: &str) {
        let slices: Api<ResourceSlice> = Api::all(self.client.clone());
        let of_node = format!("spec.nodeName={node}");
        let mut expected: BTreeSet<String> = loop {
            match slices.list(&ListParams::default().fields(&of_node)).await {
                Ok(list) => break list.into_iter().map(|slice| slice.spec.driver).collect(),
                Err(error) => tracing::debug!(%error, "failed to list the node's ResourceSlices"),
            }
            sleep(WIPING_DELAY).await;
        };
        let mut changes = self.drivers.changes.subscribe();
        let mut due: BTreeMap<String, Instant> = BTreeMap::new();
        loop {
            let connected = self.drivers.connected();
            for driver in expected {
                due.entry(driver).or_insert(Instant::now() + WIPING_DELAY);
            }
            due.retain(|driver, _| !connected.contains(driver));
            expected = connected;
            let Some((at, driver)) = due.iter().map(|(name, at)| (*at, name.clone())).min() else {
                let _ = changes.changed().await;
                continue;
            };
            tokio::select! {
                biased;
                _ = changes.changed() => continue,
                () = sleep_until(at) => due.remove(&driver),
            };
            let selected = ListParams::default().fields(&format!("{of_node},spec.driver={driver}"));
            let params = DeleteParams::default();
            match slices.delete_collection(&params, &selected).await {
                Ok(_) => tracing::info!(driver, "deleted the ResourceSlices of a DRA driver that is gone"),
                Err(error) => {
                    let error = api::message(&error);
                    tracing::warn!(error, driver, "failed to delete ResourceSlices");
                    expected.insert(driver);
                }
            }
        }
    }
}
