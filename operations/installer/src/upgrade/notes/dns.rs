//! Finds the directives of the ConfigMap `coredns-custom` that the cluster DNS of version 0.6 ignored.

use anyhow::Result;
use api_machinery::ObjectExt;
use kube::Client;
use node_network::CustomDns;
use serde_json::Value;

const SUBJECT: &str = "configmaps/coredns-custom in the namespace kube-system";
const SERVICE: &str = "/api/v1/namespaces/kube-system/services/kube-dns";

/// Returns the object at `path`, or null if there is none.
async fn get(client: &Client, path: &str) -> Result<Value> {
    match client.request(http::Request::get(path).body(Vec::new())?).await {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(Value::Null),
        object => Ok(object?),
    }
}

/// Reads the ConfigMap, unless the built-in DNS is turned off or pods get its queries.
async fn in_effect(client: &Client) -> Result<CustomDns> {
    let service = get(client, SERVICE).await?;
    let selector = service.field(&["spec", "selector"]).and_then(Value::as_object);
    let is_off = admin::cluster::settings(client).await.is_some_and(|settings| !settings.dns);
    if is_off || selector.is_some_and(|selector| !selector.is_empty()) {
        return Ok(CustomDns::default());
    }
    Ok(CustomDns::of(&get(client, CustomDns::PATH).await?))
}

pub async fn rejections(client: &Client) -> Result<Vec<String>> {
    Ok(in_effect(client).await?.rejections.iter().map(|rejection| format!("{SUBJECT} ({rejection})")).collect())
}

pub async fn forwards_over_tls(client: &Client) -> Result<Vec<String>> {
    Ok(Vec::from_iter(in_effect(client).await?.uses_tls.then(|| SUBJECT.to_owned())))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns a client of an API that has only these overrides, and the Service `kube-dns` with this selector.
    fn client(overrides: Option<&str>, selector: &Value) -> Client {
        let metadata = json!({"namespace": "kube-system", "name": "coredns-custom"});
        let config_map = overrides.map(|text| json!({"metadata": metadata, "data": {"a.override": text}}));
        let service = json!({"spec": {"selector": selector}});
        let respond = move |request: http::Request<kube::client::Body>| {
            let (code, body) = match (request.uri().path(), &config_map) {
                (SERVICE, _) => (200, service.clone()),
                (CustomDns::PATH, Some(config_map)) => (200, config_map.clone()),
                _ => (404, json!({"kind": "Status", "status": "Failure", "code": 404})),
            };
            let body = kube::client::Body::from(body.to_string().into_bytes());
            std::future::ready(http::Response::builder().status(code).body(body))
        };
        Client::new(tower::service_fn(respond), "default")
    }

    #[tokio::test]
    async fn acls_and_forwards_over_tls_are_named_only_if_the_built_in_dns_serves() {
        let (acl, tls) = ("acl {\n block\n}", "forward . tls://192.0.2.1");
        for (overrides, selector, expected) in [
            (None, Value::Null, (0, 0)),
            (Some("forward . 192.0.2.1"), Value::Null, (0, 0)),
            (Some(acl), Value::Null, (1, 0)),
            (Some(tls), Value::Null, (0, 1)),
            (Some("forward . tls://dns.example"), Value::Null, (1, 0)),
            (Some(acl), json!({"k8s-app": "kube-dns"}), (0, 0)),
        ] {
            let client = client(overrides, &selector);
            let found = (rejections(&client).await.unwrap().len(), forwards_over_tls(&client).await.unwrap().len());
            assert_eq!(found, expected, "{overrides:?}");
        }
    }
}
