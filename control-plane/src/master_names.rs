//! The ConfigMap in which each master lists the names in its API certificate, so that no node gets a certificate for one of these names.
//!
//! Only the master itself knows its `--tls-san`. Its entry stays while it is down, and is deleted when it is removed from the cluster.

use std::net::IpAddr;
use std::time::Duration;

use api_client::{Client, ObjectReader, Patch};
use api_machinery::{ObjectExt, Status};
use controllers::MASTER_NAMES;
use k8s_openapi::api::core::v1::ConfigMap;
use serde_json::{Map, Value, json};

use crate::config::ControlPlaneConfig;
use crate::control_plane::pki_config;

const NAMESPACE: &str = "kube-system";
/// How often a master checks that it has published the current names of its API certificate in the ConfigMap that lists them for all
/// masters. The check reads only the watch cache.
const PERIOD: Duration = Duration::from_secs(3);

/// Keeps this master's entry in the ConfigMap of masters' certificate names up to date, until the future is dropped or a write is rejected.
/// A starting master does not wait for this, because an admission webhook may reject the write until the webhook's own pods run.
pub(crate) async fn keep(
    client: &Client,
    reader: &dyn ObjectReader,
    config: &ControlPlaneConfig,
) -> Result<(), Status> {
    loop {
        match publish(client, reader, config).await {
            // Another master has just created the ConfigMap, or there is no quorum for the moment.
            Err(status) if ![409, 503, 504].contains(&status.code) => return Err(status),
            _ => health::tick(PERIOD).await,
        }
    }
}

/// Writes the DNS names and IP addresses of this master's API certificate to the master's entry in the ConfigMap `MASTER_NAMES`, if they
/// differ from the stored ones.
async fn publish(client: &Client, reader: &dyn ObjectReader, config: &ControlPlaneConfig) -> Result<(), Status> {
    if config.is_api_only() {
        return Ok(());
    }
    let address = config.own_address.to_string();
    let mut names = pki_config(config).api_names();
    names.sort_by_key(|name| *name != address);
    let (master, names) = (&config.node_name, names.join(" "));
    match reader.get("", "configmaps", NAMESPACE, MASTER_NAMES) {
        Some(held) if held.text(&["data", master]) == names => Ok(()),
        Some(_) => patch(client, json!({"data": {master: names}})).await,
        None => {
            let mut map = ConfigMap::default();
            map.metadata.name = Some(MASTER_NAMES.into());
            map.data = Some([(master.clone(), names)].into());
            client.create(Some(NAMESPACE), &map).await.map(drop)
        }
    }
}

/// Removes the entries of machines that are no longer masters from the ConfigMap that lists the names in the masters' certificates. Those
/// machines can then rejoin as nodes. `masters` holds the addresses of the current masters.
pub(crate) async fn forget_removed(
    client: &Client,
    reader: &dyn ObjectReader,
    masters: &[IpAddr],
) -> Result<(), Status> {
    let held = reader.get("", "configmaps", NAMESPACE, MASTER_NAMES);
    match held.and_then(|held| removal(&held, masters)) {
        Some(removal) => patch(client, removal).await,
        None => Ok(()),
    }
}

/// Returns a patch that removes former masters from `held`, the ConfigMap that lists the names in each master's certificate. A master is
/// former if its own address, which comes first, is not in `masters`. Returns `None` if there is nothing to remove.
fn removal(held: &Value, masters: &[IpAddr]) -> Option<Value> {
    let address = |names: &Value| names.as_str()?.split(' ').next()?.parse::<IpAddr>().ok();
    let removed: Map<String, Value> = (held.map(&["data"])?.iter())
        .filter(|(_, names)| address(names).is_some_and(|address| !masters.contains(&address)))
        .map(|(master, _)| (master.clone(), Value::Null))
        .collect();
    let metadata = json!({"resourceVersion": held.resource_version()});
    (!removed.is_empty()).then(|| json!({"metadata": metadata, "data": removed}))
}

async fn patch(client: &Client, patch: Value) -> Result<(), Status> {
    let patch = Patch::Merge(patch);
    let patched = client.patch::<ConfigMap>(Some(NAMESPACE), MASTER_NAMES, "", &patch);
    patched.await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_entries_of_removed_masters_are_deleted_from_the_list_of_certificate_names() {
        let held = json!({"metadata": {"resourceVersion": "7"},
            "data": {"m1": "192.0.2.1 m1", "m2": "192.0.2.2 m2 192.0.2.1", "proxy": "proxy.example.org"}});
        let [first, second] = [1, 2].map(|host| IpAddr::from([192, 0, 2, host]));
        assert_eq!(removal(&held, &[first, second]), None);
        let expected = json!({"metadata": {"resourceVersion": "7"}, "data": {"m2": null}});
        assert_eq!(removal(&held, &[first]), Some(expected));
    }
}
