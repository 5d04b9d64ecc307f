//! The equivalent of upstream's CSI sidecars: they turn API objects into calls to the driver, and its responses into objects.

mod attach;
mod provision;
mod resize;
mod snapshot;

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::StreamExt;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::VolumeAttachment;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::api::{Api, DynamicObject, Patch, PatchParams};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::core::{ApiResource, GroupVersionKind};
use kube::runtime::controller::{Action, Controller};
use kube::runtime::watcher;
use kube::{Client, Config, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tonic::transport::{Channel, Endpoint};
use xebec_proto::csi::VolumeCapability;
use xebec_proto::csi::controller_client::ControllerClient;
use xebec_proto::csi::volume_capability::access_mode::Mode;
use xebec_proto::csi::volume_capability::{AccessMode, AccessType, BlockVolume, MountVolume};

/// How long the sidecars wait for the test CSI driver to answer a call.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the test CSI driver's sidecars wait before they retry a failed step.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

struct Sidecars {
    driver: String,
    client: Client,
    channel: Channel,
}

/// Wraps an `anyhow::Error` so that it implements `std::error::Error`, which kube's `Controller` requires.
#[derive(Debug)]
struct Failed(anyhow::Error);

impl fmt::Display for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:#}", self.0)
    }
}

impl std::error::Error for Failed {}

pub async fn run(driver: &str, socket: &Path, kubeconfig: &Path) -> Result<()> {
    // A second call is refused, which is no harm.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let kubeconfig = Kubeconfig::read_from(kubeconfig)?;
    let config = Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await?;
    let endpoint = Endpoint::from_shared(format!("unix:{}", socket.display()))?;
    let sidecars = Arc::new(Sidecars {
        driver: driver.into(),
        client: Client::try_from(config)?,
        channel: endpoint.timeout(CALL_TIMEOUT).connect_lazy(),
    });
    let client = &sidecars.client;
    let claims: Api<PersistentVolumeClaim> = Api::all(client.clone());
    let volumes: Api<PersistentVolume> = Api::all(client.clone());
    let attachments: Api<VolumeAttachment> = Api::all(client.clone());
    let snapshots = sidecars.snapshots("VolumeSnapshot", None);
    let kind = snapshot_kind("VolumeSnapshot");
    tokio::join!(
        follow(&sidecars, Controller::new(claims.clone(), watcher::Config::default()), provision::make),
        follow(&sidecars, Controller::new(claims, watcher::Config::default()), resize::grow),
        follow(&sidecars, Controller::new(volumes, watcher::Config::default()), provision::remove),
        follow(&sidecars, Controller::new(attachments, watcher::Config::default()), attach::settle),
        follow(&sidecars, Controller::new_with(snapshots, watcher::Config::default(), kind), snapshot::settle),
    );
    Ok(())
}

/// Runs a controller that calls `step` for every object that has changed, and retries after errors.
async fn follow<K, F>(
    sidecars: &Arc<Sidecars>,
    controller: Controller<K>,
    step: impl Fn(Arc<K>, Arc<Sidecars>) -> F + Send + Sync + 'static,
) where
    K: Resource + Clone + DeserializeOwned + fmt::Debug + Send + Sync + 'static,
    K::DynamicType: Eq + std::hash::Hash + Clone + fmt::Debug + Unpin + Send + Sync,
    F: Future<Output = Result<()>> + Send + 'static,
{
    let reconcile = move |object, sidecars| {
        let step = step(object, sidecars);
        async move { step.await.map(|()| Action::await_change()).map_err(Failed) }
    };
    controller
        .run(reconcile, |_, _, _| Action::requeue(RETRY_INTERVAL), sidecars.clone())
        .for_each(|done| async move {
            if let Err(error) = done {
                println!("{error}");
            }
        })
        .await;
}

fn snapshot_kind(kind: &str) -> ApiResource {
    ApiResource::from_gvk(&GroupVersionKind::gvk("snapshot.storage.k8s.io", "v1", kind))
}

impl Sidecars {
    fn controller(&self) -> ControllerClient<Channel> {
        ControllerClient::new(self.channel.clone())
    }

    /// Returns the API for a kind from the volume snapshot CRDs, in one namespace or in all.
    fn snapshots(&self, kind: &str, namespace: Option<&str>) -> Api<DynamicObject> {
        let (client, kind) = (self.client.clone(), snapshot_kind(kind));
        match namespace {
            Some(namespace) => Api::namespaced_with(client, namespace, &kind),
            None => Api::all_with(client, &kind),
        }
    }

    /// Fetches the PersistentVolume that is bound to a claim.
    async fn volume_of(&self, namespace: &str, claim: &str) -> Result<PersistentVolume> {
        let claims: Api<PersistentVolumeClaim> = Api::namespaced(self.client.clone(), namespace);
        let claim = claims.get(claim).await?;
        let volume = claim.spec.and_then(|spec| spec.volume_name);
        let volumes: Api<PersistentVolume> = Api::all(self.client.clone());
        Ok(volumes.get(&volume.context("the claim has no volume yet")?).await?)
    }
}

/// Adds `finalizer` to `object` if `wanted` is true, and otherwise removes it.
async fn set_finalizer<K>(api: &Api<K>, object: &K, finalizer: &str, wanted: bool) -> Result<()>
where
    K: Resource + Clone + DeserializeOwned + fmt::Debug,
{
    let mut all = object.finalizers().to_vec();
    if all.iter().any(|one| one == finalizer) == wanted {
        return Ok(());
    }
    if wanted {
        all.push(finalizer.into())
    } else {
        all.retain(|one| one != finalizer)
    }
    let version = object.resource_version();
    merge(api, &object.name_any(), json!({"metadata": {"finalizers": all, "resourceVersion": version}})).await
}

async fn merge<K>(api: &Api<K>, name: &str, patch: Value) -> Result<()>
where
    K: Clone + DeserializeOwned + fmt::Debug,
{
    let parameters = PatchParams::default();
    api.patch(name, &parameters, &Patch::Merge(patch)).await?;
    Ok(())
}

async fn merge_status<K>(api: &Api<K>, name: &str, status: Value) -> Result<()>
where
    K: DeserializeOwned,
{
    let patch = Patch::Merge(json!({"status": status}));
    let parameters = PatchParams::default();
    api.patch_status(name, &parameters, &patch).await?;
    Ok(())
}

/// Converts the volume mode and access modes of a claim or volume to a CSI capability.
fn capability(volume_mode: Option<&str>, access_modes: Option<&[String]>) -> VolumeCapability {
    let form = match volume_mode {
        Some("Block") => AccessType::Block(BlockVolume {}),
        _ => AccessType::Mount(MountVolume { fs_type: "ext4".into(), ..Default::default() }),
    };
    let mode = match access_modes.and_then(|modes| modes.first()).map(String::as_str) {
        Some("ReadWriteMany") => Mode::MultiNodeMultiWriter,
        Some("ReadOnlyMany") => Mode::MultiNodeReaderOnly,
        Some("ReadWriteOncePod") => Mode::SingleNodeSingleWriter,
        _ => Mode::SingleNodeMultiWriter,
    };
    VolumeCapability { access_type: Some(form), access_mode: Some(AccessMode { mode: mode.into() }) }
}

/// Parses a quantity as the tests write it, plain or with `Mi` or `Gi`, into bytes.
fn bytes(quantity: Option<&Quantity>) -> Result<i64> {
    let text = quantity.context("no size")?.0.as_str();
    let units = [("Gi", 30), ("Mi", 20), ("Ki", 10), ("", 0)];
    let fitting = units.iter().find_map(|(unit, shift)| Some((text.strip_suffix(*unit)?, *shift)));
    let (number, shift) = fitting.context("a size")?;
    Ok(number.parse::<i64>().with_context(|| text.to_owned())? << shift)
}

/// Formats a number of bytes as a readable quantity.
fn quantity(bytes: i64) -> String {
    match bytes % (1 << 20) {
        0 => format!("{}Mi", bytes >> 20),
        _ => bytes.to_string(),
    }
}
