//! The cluster's settings as objects: the ServiceCIDR `kubernetes` and the ConfigMap `kube-system/xebec-config`,
//! from which agents set themselves up.

use api_client::{Client, Patch};
use api_machinery::Status;
use cluster_settings::{ClusterSettings, Values};
use k8s_openapi::api::core::v1::{ConfigMap, Namespace};
use k8s_openapi::api::networking::v1::ServiceCIDR;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::json;

use crate::config::ControlPlaneConfig;

const NAMESPACE: &str = "kube-system";
pub(crate) const NAME: &str = "xebec-config";
/// The annotation with the UID of `kube-system`, which identifies the cluster but which nodes may not read. It is not among the data,
/// because a master of 0.5 would remove it there.
const CLUSTER_UID: &str = "xebec.io/cluster-uid";

/// Creates or updates the objects that publish the cluster's settings. Every master has the same settings, so their writes agree.
///
/// # Errors
///
/// Returns the error of a rejected write.
pub async fn ensure(client: &Client, config: &ControlPlaneConfig, ca_pem: &str) -> Result<(), Status> {
    let settings = config.settings();
    let family = add_service_family(client, &settings).await;
    if config.is_api_only() {
        return family;
    }
    family.and(write_config_map(client, config_map(settings, config, ca_pem)).await)
}

async fn write_config_map(client: &Client, mut wanted: ConfigMap) -> Result<(), Status> {
    let uid = client.get::<Namespace>(None, NAMESPACE).await?.metadata.uid.unwrap_or_default();
    let annotate = |map: &mut ConfigMap| {
        map.metadata.annotations.get_or_insert_default().insert(CLUSTER_UID.to_owned(), uid.clone())
    };
    annotate(&mut wanted);
    match client.get::<ConfigMap>(Some(NAMESPACE), NAME).await {
        Ok(mut found) => {
            let former_uid = annotate(&mut found);
            if former_uid.as_ref() == Some(&uid) && found.data == wanted.data {
                return Ok(());
            }
            found.data = wanted.data;
            client.update(&found).await.map(drop)
        }
        Err(status) if status.is_not_found() => match client.create(Some(NAMESPACE), &wanted).await {
            // Another master was faster.
            Err(status) if status.is_already_exists() => Ok(()),
            response => response.map(drop),
        },
        Err(status) => Err(status),
    }
}

async fn add_service_family(client: &Client, settings: &ClusterSettings) -> Result<(), Status> {
    let [primary, secondary] = settings.service_cidrs[..] else {
        return Ok(());
    };
    let held = client.get::<ServiceCIDR>(None, "kubernetes").await?;
    if held.spec.and_then(|spec| spec.cidrs).is_some_and(|cidrs| cidrs.len() > 1) {
        return Ok(());
    }
    let cidrs = [primary.to_string(), secondary.to_string()];
    let patch = Patch::Merge(json!({"spec": {"cidrs": cidrs}}));
    let patched = client.patch::<ServiceCIDR>(None, "kubernetes", "", &patch);
    patched.await.map(drop)
}

fn config_map(settings: ClusterSettings, config: &ControlPlaneConfig, ca_pem: &str) -> ConfigMap {
    let mut data = Values::from(settings);
    let further = [
        // When it changes, an agent can distinguish a Node that a restore has lost from one that was deleted.
        ("store-cluster-id", format!("{:x}", config.store_cluster_id)),
        // Agents pick up changes to it.
        ("cluster-ca", ca_pem.to_owned()),
    ];
    data.extend(further.map(|(key, value)| (key.to_owned(), value)));
    ConfigMap {
        metadata: ObjectMeta { name: Some(NAME.to_owned()), ..ObjectMeta::default() },
        data: Some(data),
        ..ConfigMap::default()
    }
}
