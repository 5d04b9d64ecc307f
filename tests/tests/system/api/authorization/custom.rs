//! Adds custom resources to the authorization tests: permissions, namespaces and subresources must work for them as for built-in kinds.

use std::time::Duration;

use anyhow::{Result, bail};
use serde_json::{Value, json};

use super::account::Api;

const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const GROUP: &str = "authorization.example.com";
/// How long CRDs may take to be served.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The kind, plural and scope of each custom resource in the test.
const KINDS: [(&str, &str, &str); 2] = [("Gadget", "gadgets", "Namespaced"), ("Gizmo", "gizmos", "Cluster")];

/// Creates a CRD of each scope, in two versions and with all subresources.
pub async fn define(api: &Api) -> Result<()> {
    for (kind, plural, scope) in KINDS {
        let versions = [("v1", true), ("v1beta1", false)].map(|(name, storage)| {
            json!({
                "name": name, "served": true, "storage": storage,
                "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}},
                "subresources": {
                    "status": {},
                    "scale": {"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"},
                },
            })
        });
        let definition = json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": {"name": format!("{plural}.{GROUP}")},
            "spec": {
                "group": GROUP, "scope": scope, "versions": versions,
                "names": {"kind": kind, "plural": plural},
            },
        });
        api.admin("POST", CRDS, definition).await?.ok()?;
    }
    let served = async {
        let path = format!("/apis/{GROUP}/v1");
        loop {
            let list = api.admin("GET", &path, Value::Null).await?.json();
            let names = list["resources"].as_array().map_or(0, Vec::len);
            if names == 3 * KINDS.len() {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    match tokio::time::timeout(WAIT_TIMEOUT, served).await {
        Ok(outcome) => outcome,
        Err(_) => bail!("custom resources are not served"),
    }
}
