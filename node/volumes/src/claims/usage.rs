//! The usage and health of the volumes that drivers provide to pods. A driver is queried at most once a minute, and callers wait only
//! briefly for a driver that does not respond.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::Claims;
use super::volume_data::VolumeData;
use crate::driver::{Target, Usage};
use crate::usage::fs_usage;

/// How long a driver's volume statistics are cached, as the kubelet's `volumeStatsAggPeriod`.
const STATS_TTL: Duration = Duration::from_secs(60);
/// The time after which a volume driver that has not answered a request for statistics is asked again. It is long because each request to a
/// hung storage server blocks a thread, and there are few threads.
const DRIVER_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);
/// The time after which cached volume statistics that nobody requests are dropped.
const EVICT_AFTER: Duration = Duration::from_secs(600);
/// How long a request for volume statistics waits for the drivers' responses.
const STATS_TIMEOUT: Duration = Duration::from_millis(500);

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

/// The cached usage of each volume by path, with the time at which it expires.
#[derive(Default)]
pub struct UsageCache(Mutex<HashMap<PathBuf, (Instant, Usage)>>);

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
        let now = Instant::now();
        let last = {
            let mut known = self.usage_cache.0.lock();
            known.retain(|_, (until, _)| now.duration_since(*until) < EVICT_AFTER);
            let last = known.get(&path).cloned();
            if let Some((until, usage)) = &last
                && now < *until
            {
                return usage.clone();
            }
            let last = last.map(|(_, usage)| usage).unwrap_or_default();
            known.insert(path.clone(), (now + DRIVER_TIMEOUT, last.clone()));
            last
        };
        let (claims, volume_data) = (self.clone(), volume_data.clone());
        let response = tokio::spawn(async move {
            let usage = claims.ask(&volume_data, path.clone()).await;
            let usage = usage.inspect_err(|error| {
                let error = error.message();
                tracing::debug!(error, volume = volume_data.spec_name, "failed to get volume stats from the driver");
            });
            let usage = usage.unwrap_or_default();
            let until = Instant::now() + STATS_TTL;
            claims.usage_cache.0.lock().insert(path, (until, usage.clone()));
            usage
        });
        match tokio::time::timeout(STATS_TIMEOUT, response).await {
            Ok(Ok(usage)) => usage,
            _ => last,
        }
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
        let fs_usage = tokio::task::spawn_blocking(move || fs_usage(&path)).await;
        fs_usage.map_err(|error| tonic::Status::internal(error.to_string()))?
    }
}
