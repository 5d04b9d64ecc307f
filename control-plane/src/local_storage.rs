//! The StorageClass `local` and its CSIDriver, with which a claim gets a disk on a new cluster without anything being installed.
//!
//! Both are created together, once. After that they belong to the administrator: changes are kept, and a deleted class is not recreated
//! while the driver exists. The class `local-path` is a copy of `local` for manifests that were written for k3s.

use std::time::Duration;

use api_client::storage::local::{DRIVER, KEEP_DELETED};
use api_client::storage::{IS_DEFAULT_CLASS, WAIT_FOR_FIRST_CONSUMER, is_default_class};
use api_client::{Client, Kind, RawEvent};
use api_machinery::{ObjectExt, Status, parse_stored};
use futures::StreamExt;
use k8s_openapi::api::core::v1::ResourceQuota;
use k8s_openapi::api::storage::v1::{CSIDriver, CSIDriverSpec, StorageClass};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

const CLASS: &str = "local";
const K3S_CLASS: &str = "local-path";
const RETRY: Duration = Duration::from_secs(10);

/// Creates the local StorageClass and its CSIDriver if `is_wanted` is set, and removes them otherwise. It retries until that succeeds,
/// because an admission webhook that intercepts all objects may not have started yet.
pub async fn keep(client: &Client, is_wanted: bool) {
    while let Err(status) = ensure(client, is_wanted).await {
        tracing::warn!(%status, "failed to reconcile the StorageClass {CLASS}; retrying");
        tokio::time::sleep(RETRY).await;
    }
}

/// Creates the StorageClass `local-path` as soon as an unbound claim names it. The class is not created in advance, because its provisioner
/// is immutable and would keep users from installing Rancher's local-path provisioner. Returns only if claims cannot be watched.
pub async fn serve_local_path(client: &Client) {
    let watch = |group, plural| client.backend().watch(group, plural);
    let Ok(mut drivers) = watch("storage.k8s.io", "csidrivers") else {
        return;
    };
    // On a new cluster, the first claim may come before the class that is copied.
    while drivers.next().await.is_some_and(|event| applied(event).name() != DRIVER) {}
    drop(drivers);
    let Ok(mut claims) = watch("", "persistentvolumeclaims") else {
        return;
    };
    while let Some(claim) = claims.next().await.map(applied) {
        if claim["spec"]["storageClassName"] == K3S_CLASS && claim.text(&["spec", "volumeName"]).is_empty() {
            while let Err(status) = copy_class(client).await {
                tracing::warn!(%status, "failed to create the StorageClass {K3S_CLASS}; retrying");
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}

/// Returns the object of a watch event that added or modified it, and null for any other event.
fn applied(event: RawEvent) -> serde_json::Value {
    match event {
        RawEvent::Applied { json } => parse_stored(&json).unwrap_or_default(),
        _ => serde_json::Value::Null,
    }
}

async fn copy_class(client: &Client) -> Result<(), Status> {
    let original = client.list_one::<StorageClass>(None, CLASS).await?;
    let copy = client.list_one::<StorageClass>(None, K3S_CLASS).await?;
    let (Some(original), None) = (original.filter(|class| class.provisioner == DRIVER), copy) else {
        return Ok(());
    };
    // A second name would let a tenant get around a quota on the first.
    let quotas = client.list::<ResourceQuota>(None).await?;
    let prefix = format!("{CLASS}.storageclass.");
    if quotas
        .into_iter()
        .filter_map(|quota| quota.spec?.hard)
        .flatten()
        .any(|(resource, _)| resource.starts_with(&prefix))
    {
        return Ok(());
    }
    let mut annotations = original.metadata.annotations.clone().unwrap_or_default();
    annotations.retain(|name, _| name == KEEP_DELETED);
    let metadata = ObjectMeta { annotations: Some(annotations).filter(|all| !all.is_empty()), ..named(K3S_CLASS) };
    create(client, &StorageClass { metadata, ..original }).await
}

/// Installs or removes the built-in local storage. If `is_wanted` is set and its CSIDriver is missing, creates that driver and the
/// StorageClass. If `is_wanted` is not set, removes both. Existing volumes keep working either way.
async fn ensure(client: &Client, is_wanted: bool) -> Result<(), Status> {
    let driver = client.get::<CSIDriver>(None, DRIVER).await;
    let is_there = match driver {
        Err(status) if status.is_not_found() => false,
        driver => driver.map(|_| true)?,
    };
    match (is_wanted, is_there) {
        (true, false) => make(client).await,
        (false, true) => remove(client).await,
        _ => Ok(()),
    }
}

async fn make(client: &Client) -> Result<(), Status> {
    let classes = client.list::<StorageClass>(None).await?;
    // The driver last: it says that the class has been made.
    create(client, &class(!classes.iter().any(is_default_class))).await?;
    create(client, &driver()).await
}

async fn create<K: Kind>(client: &Client, object: &K) -> Result<(), Status> {
    match client.create(None, object).await {
        // Another master was faster, or the administrator has one of that name.
        Err(status) if status.is_already_exists() => Ok(()),
        created => created.map(drop),
    }
}

async fn remove(client: &Client) -> Result<(), Status> {
    for name in [CLASS, K3S_CLASS] {
        match client.get::<StorageClass>(None, name).await {
            Ok(class) if class.provisioner == DRIVER => delete::<StorageClass>(client, name).await?,
            Err(status) if !status.is_not_found() => return Err(status),
            _ => {}
        }
    }
    delete::<CSIDriver>(client, DRIVER).await
}

async fn delete<K: Kind>(client: &Client, name: &str) -> Result<(), Status> {
    match client.delete::<K>(None, name, &Default::default()).await {
        Err(status) if !status.is_not_found() => Err(status),
        _ => Ok(()),
    }
}

fn named(name: &str) -> ObjectMeta {
    ObjectMeta { name: Some(name.into()), ..ObjectMeta::default() }
}

fn class(is_default: bool) -> StorageClass {
    let mark = (IS_DEFAULT_CLASS.to_owned(), "true".to_owned());
    StorageClass {
        metadata: ObjectMeta { annotations: is_default.then(|| [mark].into()), ..named(CLASS) },
        provisioner: DRIVER.into(),
        reclaim_policy: Some("Delete".into()),
        volume_binding_mode: Some(WAIT_FOR_FIRST_CONSUMER.into()),
        allow_volume_expansion: Some(true),
        ..StorageClass::default()
    }
}

fn driver() -> CSIDriver {
    CSIDriver {
        metadata: named(DRIVER),
        spec: CSIDriverSpec {
            attach_required: Some(false),
            pod_info_on_mount: Some(false),
            storage_capacity: Some(true),
            fs_group_policy: Some("File".into()),
            volume_lifecycle_modes: Some(vec!["Persistent".into()]),
            ..CSIDriverSpec::default()
        },
    }
}
