//! One instance of a DRA driver: the calls to it, whether it can be reached, and the health that it reports.
//!
//! Upstream: `pkg/kubelet/cm/dra/plugin/dra_plugin.go`, `pkg/kubelet/cm/dra/healthinfo.go`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use node_core::metrics;
use node_runtime::plugin_manager::socket::{call, connect};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};
use tonic_prost::ProstCodec;
use xebec_proto::dra::health::{DeviceHealth, HealthStatus, NodeWatchResourcesRequest, NodeWatchResourcesResponse};
use xebec_proto::dra::{v1, v1beta1};

use super::ClaimError;
use super::claims::{Claim, Device};

const PREPARE: &str = "NodePrepareResources";
const UNPREPARE: &str = "NodeUnprepareResources";
const CALL_TIMEOUT: Duration = Duration::from_secs(45);
/// The interval between attempts to connect to a DRA driver while no stream of device health reports from it is open.
const RECONNECT_PERIOD: Duration = Duration::from_secs(10);
/// How long a device health report is valid, unless the report specifies another timeout.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum length of a device health message in a pod's status, in bytes.
const MAX_MESSAGE_BYTES: usize = 1024;

/// The version of the gRPC service `DRAPlugin` that a DRA driver implements.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Version {
    V1,
    V1Beta1,
}

/// A device's health and the message about it, as a pod's status has them.
pub(super) type Health = (&'static str, Option<String>);

/// The health that a DRA driver has reported for its devices, keyed by pool name and device name. Each report comes with the time at which
/// it expires.
type Reports = BTreeMap<(String, String), (Health, Instant)>;

pub(super) struct Driver {
    pub(super) name: String,
    socket: PathBuf,
    version: Version,
    health_method: &'static str,
    /// Whether the DRA driver can be reached. The existence of its socket files does not show that, since a killed driver leaves them
    /// behind.
    connected: AtomicBool,
    reports: Mutex<Reports>,
    changes: watch::Sender<()>,
}

impl Driver {
    pub(super) fn new(
        name: String,
        socket: PathBuf,
        version: Version,
        services: &[String],
        changes: watch::Sender<()>,
    ) -> Driver {
        Driver {
            name,
            socket,
            version,
            health_method: health_method(services),
            connected: AtomicBool::new(true),
            reports: Mutex::default(),
            changes,
        }
    }

    pub(super) fn is_connected(&self) -> bool {
        self.connected.load(Ordering::Relaxed)
    }

    async fn call<T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        method: &'static str,
        send: impl FnOnce(Channel) -> F,
    ) -> Result<T, ClaimError> {
        let begun = Instant::now();
        let response = async { send(connect(&self.socket).await?).await };
        let response = call(CALL_TIMEOUT, response).await;
        let code = response.as_ref().err().map_or(Code::Ok, Status::code);
        let version = match self.version {
            Version::V1 => "v1",
            Version::V1Beta1 => "v1beta1",
        };
        let path = format!("/k8s.io.kubelet.pkg.apis.dra.{version}.DRAPlugin/{method}");
        metrics::devices::dra_called(&self.name, path, code, begun.elapsed());
        response.map_err(|status| ClaimError::Rpc { method, status: Box::new(status) })
    }

    /// Asks the DRA driver to prepare a batch of ResourceClaims in one call, and returns the result for each claim in the same order.
    pub(super) async fn prepare(&self, batch: &[&Claim]) -> Result<Vec<Result<Vec<Device>, ClaimError>>, ClaimError> {
        let claims = batch.iter().copied().map(message).collect();
        let request = v1::NodePrepareResourcesRequest { claims };
        let send = |channel| async move {
            match self.version {
                Version::V1 => {
                    let mut client = v1::dra_plugin_client::DraPluginClient::new(channel);
                    client.node_prepare_resources(request).await
                }
                Version::V1Beta1 => {
                    let mut client = v1beta1::dra_plugin_client::DraPluginClient::new(channel);
                    client.node_prepare_resources(request).await
                }
            }
        };
        let mut results = self.call(PREPARE, send).await?.claims;
        let device = |device: v1::Device| Device {
            pool: device.pool_name,
            name: device.device_name,
            share_id: device.share_id,
            requests: device.request_names,
            cdi_ids: device.cdi_device_ids,
        };
        let devices = |claim: &Claim| {
            let result = results.remove(&claim.uid);
            check(PREPARE, claim, result.as_ref().map(|result| &result.error))?;
            let devices = result.unwrap_or_default().devices;
            Ok(devices.into_iter().map(device).collect())
        };
        Ok(batch.iter().copied().map(devices).collect())
    }

    /// Unprepares claims in one call, and returns the result of each in the same order.
    pub(super) async fn unprepare(&self, batch: &[&Claim]) -> Result<Vec<Result<(), ClaimError>>, ClaimError> {
        let claims = batch.iter().copied().map(message).collect();
        let request = v1::NodeUnprepareResourcesRequest { claims };
        let send = |channel| async move {
            match self.version {
                Version::V1 => {
                    let mut client = v1::dra_plugin_client::DraPluginClient::new(channel);
                    client.node_unprepare_resources(request).await
                }
                Version::V1Beta1 => {
                    let mut client = v1beta1::dra_plugin_client::DraPluginClient::new(channel);
                    client.node_unprepare_resources(request).await
                }
            }
        };
        let results = self.call(UNPREPARE, send).await?.claims;
        let result = |claim: &Claim| check(UNPREPARE, claim, results.get(&claim.uid).map(|r| &r.error));
        Ok(batch.iter().copied().map(result).collect())
    }

    pub(super) fn health(&self, device: &Device) -> Option<Health> {
        let key = (device.pool.clone(), device.name.clone());
        let reports = self.reports.lock();
        reports.get(&key).map(|(health, _)| health.clone())
    }

    /// Keeps track of whether the DRA driver is connected, and of the health of its devices. Never returns.
    pub(super) async fn monitor(&self) {
        loop {
            let channel = connect(&self.socket).await;
            if self.connected.swap(channel.is_ok(), Ordering::Relaxed) != channel.is_ok() {
                self.changes.send_replace(());
            }
            if let Ok(channel) = channel
                && let Err(status) = self.watch_health(channel).await
                && status.code() != Code::Unimplemented
            {
                tracing::debug!(%status, driver = self.name, "the health stream of a DRA driver has ended");
            }
            self.update_reports(Reports::clear);
            tokio::time::sleep(RECONNECT_PERIOD).await;
        }
    }

    async fn watch_health(&self, channel: Channel) -> Result<(), Status> {
        let mut client = tonic::client::Grpc::new(channel);
        let ready = client.ready().await;
        ready.map_err(|error| Status::unavailable(error.to_string()))?;
        let stream = client.server_streaming(
            Request::new(NodeWatchResourcesRequest {}),
            PathAndQuery::from_static(self.health_method),
            ProstCodec::<NodeWatchResourcesRequest, NodeWatchResourcesResponse>::default(),
        );
        let mut stream = stream.await?.into_inner();
        loop {
            let expiry = self.reports.lock().values().map(|(_, at)| *at).min();
            let expired = tokio::time::sleep_until(expiry.unwrap_or_else(Instant::now));
            let devices = tokio::select! {
                message = stream.message() => match message? {
                    Some(message) => message.devices,
                    None => return Ok(()),
                },
                () = expired, if expiry.is_some() => Vec::new(),
            };
            self.update_reports(|reports| {
                reports.retain(|_, (_, at)| *at > Instant::now());
                reports.extend(devices.into_iter().map(report));
            });
        }
    }

    /// Applies `change` to the driver's reports of device health. It notifies the pods' workers only if a device was added or removed, or
    /// its health has changed.
    fn update_reports(&self, change: impl FnOnce(&mut Reports)) {
        let mut reports = self.reports.lock();
        let before = reports.clone();
        change(&mut reports);
        let same_health = before.values().map(|r| &r.0).eq(reports.values().map(|r| &r.0));
        if !same_health || !before.keys().eq(reports.keys()) {
            self.changes.send_replace(());
        }
    }
}

/// Returns the path of the gRPC method that streams the health of devices: that of `v1` if the driver has registered it in `services`, and
/// otherwise that of `v1alpha1`. Both API versions have the same messages.
fn health_method(services: &[String]) -> &'static str {
    if services.iter().any(|name| name == "v1.DRAResourceHealth") {
        "/v1.DRAResourceHealth/NodeWatchResources"
    } else {
        "/v1alpha1.DRAResourceHealth/NodeWatchResources"
    }
}

fn message(claim: &Claim) -> v1::Claim {
    v1::Claim { namespace: claim.namespace.clone(), uid: claim.uid.clone(), name: claim.name.clone() }
}

/// Converts a driver's result for one claim to a `Result`. `error` is the error text of that result, or `None` if the response has no
/// result for the claim.
fn check(method: &'static str, claim: &Claim, error: Option<&String>) -> Result<(), ClaimError> {
    let claim = claim.name.clone();
    match error {
        None => Err(ClaimError::Skipped { method, claim }),
        Some(error) if error.is_empty() => Ok(()),
        Some(error) => Err(ClaimError::Driver { method, claim, message: error.clone() }),
    }
}

fn report(device: DeviceHealth) -> ((String, String), (Health, Instant)) {
    let health = match device.health() {
        HealthStatus::Healthy => "Healthy",
        HealthStatus::Unhealthy => "Unhealthy",
        HealthStatus::Unknown => "Unknown",
    };
    let timeout = match device.health_check_timeout_seconds {
        ..=0 => HEALTH_TIMEOUT,
        seconds => Duration::from_secs(seconds.min(i32::MAX.into()).unsigned_abs()),
    };
    let mut message = device.message;
    if message.len() > MAX_MESSAGE_BYTES {
        let mut ends = (0..=MAX_MESSAGE_BYTES - "...".len()).rev();
        let end = ends.find(|end| message.is_char_boundary(*end));
        message.replace_range(end.unwrap_or(0).., "...");
    }
    let (id, message) = (device.device.unwrap_or_default(), Some(message));
    let health = (health, message.filter(|message| !message.is_empty()));
    let key = (id.pool_name, id.device_name);
    (key, (health, Instant::now() + timeout))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn device_health_is_watched_with_the_v1_service_if_the_driver_offers_it() {
        let services = ["v1.DRAPlugin", "v1.DRAResourceHealth"].map(String::from);
        assert!(health_method(&services).starts_with("/v1."));
        assert!(health_method(&services[..1]).starts_with("/v1alpha1."));
    }
}
