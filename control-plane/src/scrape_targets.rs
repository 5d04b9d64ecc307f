//! The Endpoints of the Service `kube-system/xebec-masters`, if a user has created it. They list all masters, including those that are
//! down.
//!
//! A master has no pod, and `default/kubernetes` drops a master that dies, so Prometheus would not notice that it is down.

use std::net::IpAddr;
use std::sync::Arc;

use api_client::{Client, ObjectReader, Patch};
use api_machinery::Status;
use k8s_openapi::api::core::v1::Endpoints;
use serde_json::{Value, json};

const NAMESPACE: &str = "kube-system";
const NAME: &str = "xebec-masters";

/// Maintains the Endpoints of the Service `kube-system/xebec-masters`, through which Prometheus finds all masters.
#[derive(Clone)]
pub struct ScrapeTargets {
    pub(crate) client: Client,
    pub(crate) reader: Arc<dyn ObjectReader>,
}

impl ScrapeTargets {
    /// Updates the Endpoints through which Prometheus finds the masters, so that they list the addresses that `masters` returns. It also
    /// removes former masters from the ConfigMap in which each master lists the names in its API certificate, because only this method gets
    /// the complete list of masters. It makes no request unless something differs.
    ///
    /// # Errors
    ///
    /// Returns the error of a rejected write.
    pub async fn sync(&self, masters: impl FnOnce() -> Vec<IpAddr>) -> Result<(), Status> {
        let masters = masters();
        if let Err(status) = crate::master_names::forget_removed(&self.client, &*self.reader, &masters).await {
            tracing::warn!(%status, "failed to remove the certificate names of a former master");
        }
        let get = |plural| self.reader.get("", plural, NAMESPACE, NAME);
        let is_ours = |service: &Arc<Value>| {
            service["spec"]["selector"].is_null() && service["metadata"]["deletionTimestamp"].is_null()
        };
        let Some(service) = get("services").filter(is_ours) else {
            return Ok(());
        };
        let wanted = endpoints(&service, masters);
        let same = |held: &Value, path| held.pointer(path) == wanted.pointer(path).filter(|part| !part.is_null());
        match get("endpoints") {
            Some(held) if same(&held, "/subsets") && same(&held, "/metadata/ownerReferences") => Ok(()),
            Some(_) => {
                let patch = Patch::Merge(wanted);
                self.client.patch::<Endpoints>(Some(NAMESPACE), NAME, "", &patch).await.map(drop)
            }
            None => {
                let new: Endpoints = serde_json::from_value(wanted).map_err(Status::internal_error)?;
                self.client.create(Some(NAMESPACE), &new).await.map(drop)
            }
        }
    }
}

fn endpoints(service: &Value, mut masters: Vec<IpAddr>) -> Value {
    // Endpoints may not have such addresses.
    masters.retain(|address| !address.is_loopback());
    masters.sort();
    masters.dedup();
    let addresses: Vec<_> = masters.iter().map(|ip| json!({"ip": ip})).collect();
    let ports = service["spec"]["ports"].as_array().into_iter().flatten();
    let ports = ports.filter(|port| port["name"].is_string());
    let ports: Vec<_> =
        ports.map(|port| json!({"name": port["name"], "port": port["port"], "protocol": "TCP"})).collect();
    let has_targets = !addresses.is_empty() && !ports.is_empty();
    let owner = json!({"apiVersion": "v1", "kind": "Service", "name": NAME, "uid": service["metadata"]["uid"]});
    json!({
        "metadata": {"name": NAME, "ownerReferences": [owner]},
        "subsets": has_targets.then(|| json!([{"addresses": addresses, "ports": ports}])),
    })
}
