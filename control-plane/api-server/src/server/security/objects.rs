//! The security objects that are created or updated at every start: the default roles and bindings, and the CAs that aggregated API servers
//! and joining nodes look for.

use std::sync::Arc;

use api_client::{Client, ObjectReader, Verb};
use api_machinery::{ObjectExt, Status};
use auth::rbac::{BootstrapObject, aggregated_rules, bootstrap_objects, reconciled};
use bytes::Bytes;
use features::Features;
use futures::{StreamExt, TryStreamExt};
use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use pki::{Pki, cluster_info, with_ca};
use serde_json::{Value, json};

/// The number of default RBAC objects that are written concurrently at startup, so that the store can flush them together.
const CONCURRENT: usize = 32;
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";

/// Creates or updates the default RBAC roles and bindings. `client` must have superuser permissions.
pub(crate) async fn ensure_default_roles(
    client: &Client,
    reader: &dyn ObjectReader,
    features: Features,
) -> Result<(), Status> {
    let policy = with_aggregated_rules(bootstrap_objects(features));
    futures::stream::iter(policy)
        .map(|wanted| async move { ensure_policy(client, reader, &wanted).await })
        .buffer_unordered(CONCURRENT)
        .try_collect::<()>()
        .await?;
    // Whoever starts next is authorized from the caches: they must have seen the roles.
    reader.get_latest("", "namespaces", "", "default").await.map(drop)
}

/// Creates or updates the ConfigMaps that publish the cluster's CAs, and the one that tracks legacy tokens. `cluster-info` is written only
/// with a `server_url`, because upstream's API server leaves it to kubeadm. `client` must have superuser permissions.
///
/// # Errors
///
/// Returns the error of the first rejected write. The others are attempted all the same.
pub async fn ensure_security_objects(
    client: &Client,
    reader: &dyn ObjectReader,
    pki: &Pki,
    server_url: Option<&str>,
) -> Result<(), Status> {
    let authentication = config_map("kube-system", "extension-apiserver-authentication", authentication_data(pki));
    let authentication = ensure_config_map(client, reader, &authentication).await;
    let tracking = ensure_token_tracking(client, reader).await;
    let cluster_info = match server_url {
        Some(server_url) => ensure_cluster_info(client, reader, server_url, &pki.ca_pem()).await,
        None => Ok(()),
    };
    authentication.and(tracking).and(cluster_info)
}

/// Fills in the rules of aggregated roles, so that they work before the aggregation controller has run.
fn with_aggregated_rules(mut objects: Vec<BootstrapObject>) -> Vec<BootstrapObject> {
    let is_role = |o: &BootstrapObject| o.resource == "clusterroles";
    loop {
        let roles: Vec<Arc<Value>> =
            objects.iter().filter(|o| is_role(o)).map(|o| Arc::new(o.object.clone())).collect();
        let mut changed = false;
        for role in objects.iter_mut().filter(|o| is_role(o)) {
            if let Some(rules) = aggregated_rules(&role.object, &roles) {
                role.object["rules"] = json!(rules);
                changed = true;
            }
        }
        if !changed {
            return objects;
        }
    }
}

async fn ensure_policy(client: &Client, reader: &dyn ObjectReader, wanted: &BootstrapObject) -> Result<(), Status> {
    let collection = match wanted.namespace.as_str() {
        "" => format!("{RBAC}/{}", wanted.resource),
        namespace => format!("{RBAC}/namespaces/{namespace}/{}", wanted.resource),
    };
    let held = reader.get("rbac.authorization.k8s.io", wanted.resource, &wanted.namespace, &wanted.name);
    match held {
        None => match write(client, Verb::Post, collection, &wanted.object).await {
            // Another master has just created the same default.
            Err(status) if status.is_already_exists() => Ok(()),
            result => result,
        },
        Some(held) => match reconciled(&wanted.object, &held) {
            Some(object) => write(client, Verb::Put, format!("{collection}/{}", wanted.name), &object).await,
            None => Ok(()),
        },
    }
}

fn config_map(namespace: &str, name: &str, data: Value) -> Value {
    json!({
        "kind": "ConfigMap", "apiVersion": "v1",
        "metadata": {"namespace": namespace, "name": name},
        "data": data,
    })
}

/// Creates or repairs the ConfigMap that records the date on which tracking of the use of legacy service account tokens began. Tokens that
/// stay unused for long enough may be deleted.
async fn ensure_token_tracking(client: &Client, reader: &dyn ObjectReader) -> Result<(), Status> {
    let (namespace, name) = ("kube-system", "kube-apiserver-legacy-service-account-token-tracking");
    let held = reader.get("", "configmaps", namespace, name);
    let since = held.as_ref().and_then(|o| o["data"]["since"].as_str());
    if since.is_some_and(|day| day.parse::<Date>().is_ok()) {
        return Ok(());
    }
    let today = Timestamp::now().to_zoned(TimeZone::UTC).date();
    let data = json!({"since": today.to_string()});
    ensure_config_map(client, reader, &config_map(namespace, name, data)).await
}

/// Returns the data that aggregated API servers need to verify the front proxy and client certificates.
fn authentication_data(pki: &Pki) -> Value {
    json!({
        "client-ca-file": pki.client_ca_pem(),
        "requestheader-allowed-names": "[\"front-proxy-client\"]",
        "requestheader-client-ca-file": pki.front_proxy_ca_pem(),
        "requestheader-extra-headers-prefix": "[\"X-Remote-Extra-\"]",
        "requestheader-group-headers": "[\"X-Remote-Group\"]",
        "requestheader-uid-headers": "[\"X-Remote-Uid\"]",
        "requestheader-username-headers": "[\"X-Remote-User\"]",
    })
}

/// Creates the `cluster-info` ConfigMap if it is missing. If it exists, only the CA in its kubeconfig is updated, and the rest of its
/// content, including its signatures, is kept.
async fn ensure_cluster_info(
    client: &Client,
    reader: &dyn ObjectReader,
    server_url: &str,
    ca_pem: &str,
) -> Result<(), Status> {
    let (namespace, name) = ("kube-public", "cluster-info");
    let held = reader.get("", "configmaps", namespace, name);
    let text = held.as_ref().and_then(|o| o["data"]["kubeconfig"].as_str());
    let text = match text {
        Some(text) => with_ca(text, ca_pem),
        None => cluster_info(server_url, ca_pem),
    };
    let mut data = held.map_or(json!({}), |o| o["data"].clone());
    data["kubeconfig"] = text.into();
    ensure_config_map(client, reader, &config_map(namespace, name, data)).await
}

async fn ensure_config_map(client: &Client, reader: &dyn ObjectReader, wanted: &Value) -> Result<(), Status> {
    let path = format!("/api/v1/namespaces/{}/configmaps", wanted.namespace());
    match reader.get("", "configmaps", wanted.namespace(), wanted.name()) {
        None => write(client, Verb::Post, path, wanted).await,
        Some(held) if held["data"] == wanted["data"] => Ok(()),
        Some(held) => {
            let mut object = (*held).clone();
            object["data"] = wanted["data"].clone();
            write(client, Verb::Put, format!("{path}/{}", wanted.name()), &object).await
        }
    }
}

/// Writes an object. A conflict is returned like any other error, because the other writer may have written something else. The callers
/// try again.
async fn write(client: &Client, verb: Verb, path: String, object: &Value) -> Result<(), Status> {
    client.raw(verb, path, "application/json", Bytes::from(object.to_string())).await.map(drop)
}

#[cfg(test)]
mod tests {
    use api_client::fake::{Calls, Objects};
    use api_client::{Backend, Call, WatchStream};

    use super::*;

    #[tokio::test]
    async fn missing_default_roles_bindings_and_ca_objects_are_created_and_existing_ones_are_kept() {
        let directory = tempfile::tempdir().expect("directory");
        let pki = crate::testing::pki(directory.path());
        let objects = Arc::new(Objects::default());
        let calls = Arc::new(Calls::default());
        let client = Client::new(calls.clone(), api_client::User::api_server());
        let ensure = async || {
            ensure_default_roles(&client, &*objects, Features::NEWEST).await.expect("roles");
            ensure_security_objects(&client, &*objects, &pki, Some("https://x")).await.expect("ConfigMaps");
        };
        ensure().await;
        let made = calls.take();
        assert_eq!(made.len(), bootstrap_objects(Features::NEWEST).len() + 3);
        let admin = made.iter().find(|(_, o)| o.name() == "admin" && o.kind() == "ClusterRole").expect("admin");
        assert!(admin.1.list(&["rules"]).len() > 20, "aggregated at once");
        for (path, object) in made {
            let plural = path.rsplit('/').next().expect("plural").to_owned();
            let group = if path.starts_with("/apis/") { "rbac.authorization.k8s.io" } else { "" };
            objects.put(group, &plural, object);
        }
        ensure().await;
        assert_eq!(calls.take(), []);
    }

    struct Conflicting;

    #[dyn_async::dyn_async]
    impl Backend for Conflicting {
        async fn call(&self, call: Call) -> Result<Bytes, Status> {
            Err(match call.verb {
                Verb::Post => Status::already_exists("", "configmaps", "cluster-info"),
                _ => Status::conflict("", "configmaps", "cluster-info", "the object has been modified"),
            })
        }

        fn watch(&self, _: &str, _: &str) -> Result<WatchStream, Status> {
            Err(Status::no_such_path())
        }
    }

    #[tokio::test]
    async fn write_that_meets_a_conflict_does_not_count_as_written() {
        let objects = Objects::default();
        let with_ca = |ca: &str| config_map("kube-public", "cluster-info", json!({"ca": ca}));
        let client = Client::new(Arc::new(Conflicting), api_client::User::api_server());
        let written = ensure_config_map(&client, &objects, &with_ca("new")).await;
        assert!(written.is_err_and(|status| status.is_already_exists()));
        objects.put("", "configmaps", with_ca("old"));
        let written = ensure_config_map(&client, &objects, &with_ca("new")).await;
        assert!(written.is_err_and(|status| status.is_conflict()));
    }
}
