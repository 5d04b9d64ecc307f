//! Tears down a pod's volumes: the driver unpublishes the volumes that it published, and unstages a volume that no pod uses any more.

use std::sync::Arc;
use std::time::Duration;

use health::Backoff;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};

use super::Claims;
use super::records::Record;
use crate::OperationError;
use crate::driver::Driver;

/// The initial backoff between attempts to unstage a volume. As in the kubelet, it doubles up to `LAST_RETRY`.
const FIRST_RETRY: Duration = Duration::from_millis(500);
const LAST_RETRY: Duration = Duration::from_secs(122);

/// Treats a driver's `NotFound` error as success, since a volume that the driver no longer knows needs no unpublishing. If the volume is in
/// fact still mounted, its mount point is not removed, and the unpublish call is retried later.
fn is_done(response: Result<(), Status>) -> Result<(), OperationError> {
    match response {
        Err(status) if status.code() == Code::NotFound => Ok(()),
        response => response.map_err(Into::into),
    }
}

impl Claims {
    /// Unpublishes all volumes of the pod; returns the first error.
    pub async fn tear_down(self: &Arc<Self>, pod_uid: &str) -> Result<(), OperationError> {
        self.host_paths.lock().retain(|(uid, _), _| uid != pod_uid);
        let mut result = Ok(());
        for record in self.records.of_pod(pod_uid) {
            let unpublished = self.unpublish(pod_uid, &record).await;
            result = result.and(unpublished);
        }
        result
    }

    async fn unpublish(self: &Arc<Self>, pod_uid: &str, record: &Record) -> Result<(), OperationError> {
        let (name, volume) = (record.volume_data.unique_name(), &record.volume_data.volume);
        if !self.records.cancel(pod_uid, volume) {
            let lock = self.locks.of(&name);
            let _guard = lock.lock().await;
            // It may be another one than before the wait.
            if let Some(record) = self.records.get(pod_uid, volume).filter(|r| r.begun) {
                let driver = self.driver(&record.volume_data.driver)?;
                let target = self.records.paths.target(pod_uid, &record.volume_data);
                self.records.begin_unpublish(pod_uid, volume);
                let unpublished = driver.unpublish(&record.volume_data.handle, &target).await;
                is_done(unpublished)?;
                // Stops at what is still mounted: the driver is asked again.
                self.records.remove(pod_uid, &record)?;
            } else {
                self.records.cancel(pod_uid, volume);
            }
        }
        self.release(name);
        Ok(())
    }

    fn driver(&self, name: &str) -> Result<Arc<dyn Driver>, OperationError> {
        self.drivers.get(name).ok_or_else(|| OperationError::DriverNotFound(name.into()))
    }

    /// Unstages the volume in the background if no pod uses it, and retries until the driver succeeds.
    pub(super) fn release(self: &Arc<Self>, unique_name: String) {
        if self.records.staged(&unique_name).is_none() {
            return;
        }
        let claims = self.clone();
        tokio::spawn(async move {
            let mut backoff = Backoff::new(FIRST_RETRY, LAST_RETRY);
            let mut drivers = claims.drivers.watch();
            while let Err(error) = claims.unstage(&unique_name).await {
                tracing::warn!(%error, volume = unique_name, "failed to unstage volume");
                // Another driver is a reason to try at once.
                let _ = tokio::time::timeout(backoff.next_delay(), drivers.changed()).await;
            }
        });
    }

    async fn unstage(&self, unique_name: &str) -> Result<(), OperationError> {
        let lock = self.locks.of(unique_name);
        let _guard = lock.lock().await;
        self.unstage_locked(unique_name).await
    }

    /// Unstages the volume unless a pod uses it. The caller holds the volume's lock.
    pub(super) async fn unstage_locked(&self, unique_name: &str) -> Result<(), OperationError> {
        let staged = self.records.staged(unique_name);
        let Some(volume_data) = staged.filter(|_| self.records.users(unique_name).is_empty()) else {
            return Ok(());
        };
        let driver = self.driver(&volume_data.driver)?;
        let staging = self.records.paths.staging(&volume_data);
        self.records.begin_unstage(unique_name);
        let unstaged = driver.unstage(&volume_data.handle, &staging).await;
        is_done(unstaged)?;
        let removed = self.records.remove_staged(&volume_data);
        removed.map_err(Into::into)
    }

    /// Waits until every volume that no pod uses has been unstaged.
    pub async fn unstaged(&self) {
        while !self.records.unused().is_empty() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Unstages the volumes that an earlier run of the agent had staged for pods that are gone.
    pub(crate) async fn release_unused(self: Arc<Self>, stop: CancellationToken) {
        for name in self.records.unused() {
            self.release(name);
        }
        stop.cancelled().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn not_found_error_from_a_csi_driver_counts_as_a_successful_unpublish() {
        assert!(is_done(Ok(())).is_ok() && is_done(Err(Status::not_found("x"))).is_ok());
        let error = is_done(Err(Status::internal("busy"))).expect_err("an error");
        assert_eq!(error.to_string(), "rpc error: code = Internal desc = busy");
    }
}
