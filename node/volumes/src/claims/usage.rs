//! The usage and health of the volumes that drivers provide to pods. A driver is queried at most once a minute, and callers wait only
//! briefly for a driver that does not respond.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use node_core::path_calls::Freshness;

use super::Claims;
use super::volume_data::VolumeData;
use crate::driver::{Target, Usage};
use crate::exec::blocking;
use crate::usage::fs_usage;

/// The maximum age is the kubelet's `volumeStatsAggPeriod`.
const FRESHNESS: Freshness = Freshness { max_age: Duration::from_secs(60), timeout: Duration::from_millis(500) };

/// A volume that a driver has published to a pod, with its usage.
#[derive(Debug, Clone)]
pub struct Published {
    /// The volume's name in the pod.
    pub volume: String,
    /// The name of the volume's claim, in the pod's namespace.
    pub claim: Option<String>,
    /// The volume's usage; empty if the driver reports no statistics.
    pub usage: Usage,
}

impl Claims {
    /// Returns the volumes that CSI drivers have published to the pod, each with its usage.
    pub async fn published(self: &Arc<Self>, pod_uid: &str) -> Vec<Published> {
        let records = self.records.of_pod(pod_uid).into_iter();
        let notes = records.map(|record| record.volume_data);
        let to_mount = notes.filter(|volume_data| volume_data.published).map(|volume_data| async move {
            let usage = self.usage(pod_uid, &volume_data).await;
            Published {
                volume: volume_data.volume,
                claim: Some(volume_data.claim).filter(|name| !name.is_empty()),
                usage,
            }
        });
        futures::future::join_all(to_mount).await
    }

    async fn usage(self: &Arc<Self>, pod_uid: &str, volume_data: &VolumeData) -> Usage {
        let path = self.records.paths.target(pod_uid, volume_data);
        let claims = self.clone();
        let volume_data = volume_data.clone();
        let target = path.clone();
        let call = async move {
            let usage = claims.ask(&volume_data, target).await;
            let usage = usage.inspect_err(|error| {
                let error = error.message();
                tracing::debug!(error, volume = volume_data.spec_name, "failed to get volume stats from the driver");
            });
            Some(usage.unwrap_or_default())
        };
        self.usage_cache.get(&path, FRESHNESS, call).await.unwrap_or_default()
    }

    async fn ask(&self, volume_data: &VolumeData, path: PathBuf) -> Result<Usage, tonic::Status> {
        let Some(driver) = self.drivers.get(&volume_data.driver) else {
            return Err(tonic::Status::unavailable("the driver is not registered"));
        };
        let capabilities = driver.capabilities().await?;
        if capabilities.usage {
            let staged = capabilities.stage && !volume_data.claim.is_empty();
            let target = Target {
                staging: staged.then(|| self.records.paths.staging(volume_data)),
                path,
                read_only: volume_data.read_only,
            };
            return driver.usage(&volume_data.handle, &target).await;
        }
        if volume_data.block {
            return Ok(Usage::default());
        }
        blocking(move || fs_usage(&path)).await
    }
}
