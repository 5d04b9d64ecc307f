//! ServiceAccount: gives every pod a service account, and mounts a volume with the account's token, the cluster's CA certificate and the
//! pod's namespace.
//!
//! Upstream: `plugin/pkg/admission/serviceaccount`.

mod mountable_secrets;

use std::sync::Arc;
use std::time::Duration;

use api_client::ObjectReader;
use api_machinery::{ObjectExt, Referent, Status, generate_name};
use api_machinery::{is_mirror, pod_references};
use dyn_async::dyn_async;
use serde_json::{Value, json};

use super::{forbid, push};
use crate::interfaces::{Admission, Attributes, Operation};
use mountable_secrets::Part;

const DEFAULT: &str = "default";
const VOLUME_PREFIX: &str = "kube-api-access-";
const MOUNT_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// The lifetime in seconds that is requested for the service account token that this plugin projects into a pod. The API server recognizes
/// a TokenRequest with exactly this lifetime, and issues a token that is valid for a year.
const TOKEN_SECONDS: i64 = 3607;
/// The number of attempts to look up a namespace's default service account. A controller creates that account, and may lag behind a new
/// namespace.
const DEFAULT_ATTEMPTS: u32 = 10;
const DEFAULT_INTERVAL: Duration = Duration::from_millis(150);

pub(super) struct ServiceAccount {
    pub(super) reader: Arc<dyn ObjectReader>,
}

impl ServiceAccount {
    /// Looks up the pod's service account. If that fails, the rejection names the account.
    async fn account(&self, attributes: &Attributes, name: &str) -> Result<Arc<Value>, Status> {
        let namespace = &attributes.namespace;
        let found = self.find(namespace, name).await;
        found.map_err(|error| {
            let reason = format!("error looking up service account {namespace}/{name}: {error}");
            forbid(attributes, reason)
        })
    }

    async fn find(&self, namespace: &str, name: &str) -> Result<Arc<Value>, Status> {
        if let Some(account) = self.reader.get("", "serviceaccounts", namespace, name) {
            return Ok(account);
        }
        let attempts = if name == DEFAULT { DEFAULT_ATTEMPTS } else { 1 };
        for attempt in 0..attempts {
            if attempt > 0 {
                tokio::time::sleep(DEFAULT_INTERVAL).await;
            }
            if let Some(account) = self.reader.get_latest("", "serviceaccounts", namespace, name).await? {
                return Ok(account);
            }
        }
        Err(Status::not_found("", "serviceaccount", name))
    }
}

#[dyn_async]
impl Admission for ServiceAccount {
    fn name(&self) -> &'static str {
        "ServiceAccount"
    }

    fn handles(&self, attributes: &Attributes) -> bool {
        attributes.is("", "pods") && attributes.operation == Operation::Create
            || attributes.is("", "pods/ephemeralcontainers") && attributes.operation == Operation::Update
    }

    async fn admit(&self, attributes: &mut Attributes) -> Result<(), Status> {
        if attributes.operation != Operation::Create {
            return Ok(());
        }
        let Some(pod) = &attributes.object else {
            return Ok(());
        };
        if is_mirror(pod) {
            return check_mirror(pod).map_err(|reason| forbid(attributes, reason));
        }
        let name = match pod.text(&["spec", "serviceAccountName"]) {
            "" => DEFAULT.to_owned(),
            name => name.to_owned(),
        };
        let account = self.account(attributes, &name).await?;
        let Some(pod) = &mut attributes.object else {
            return Ok(());
        };
        pod["spec"]["serviceAccountName"] = name.as_str().into();
        // The old name of the field says the same.
        pod["spec"]["serviceAccount"] = name.into();
        let wanted = pod["spec"]["automountServiceAccountToken"].as_bool();
        if wanted.or(account["automountServiceAccountToken"].as_bool()).unwrap_or(true) {
            mount_token(pod);
        }
        let secrets = account.list(&["imagePullSecrets"]);
        if pod.list(&["spec", "imagePullSecrets"]).is_empty() && !secrets.is_empty() {
            pod["spec"]["imagePullSecrets"] = secrets.iter().map(|s| json!({"name": s["name"]})).collect();
        }
        Ok(())
    }

    async fn validate(&self, attributes: &Attributes) -> Result<(), Status> {
        let Some(pod) = &attributes.object else {
            return Ok(());
        };
        let part = match attributes.operation {
            Operation::Create if is_mirror(pod) => {
                return check_mirror(pod).map_err(|reason| forbid(attributes, reason));
            }
            Operation::Create => Part::Whole,
            _ => Part::EphemeralContainers,
        };
        let name = pod.text(&["spec", "serviceAccountName"]);
        if name.is_empty() {
            let (namespace, pod) = (&attributes.namespace, pod.name());
            let reason = format!("no service account specified for pod {namespace}/{pod}");
            return Err(forbid(attributes, reason));
        }
        let account = self.account(attributes, name).await?;
        mountable_secrets::check(&account, pod, part).map_err(|reason| forbid(attributes, reason))
    }
}

fn check_mirror(pod: &Value) -> Result<(), &'static str> {
    if pod_references(Referent::ServiceAccount).any(pod, &mut |_| true) {
        return Err("a mirror pod may not reference service accounts");
    }
    if pod_references(Referent::Secret).any(pod, &mut |_| true) {
        return Err("a mirror pod may not reference secrets");
    }
    let sources = pod.list(&["spec", "volumes"]).iter().flat_map(|v| v.list(&["projected", "sources"]));
    if sources.into_iter().any(|s| s.get("serviceAccountToken").is_some()) {
        return Err("a mirror pod may not use ServiceAccountToken volume projections");
    }
    Ok(())
}

fn mount_token(pod: &mut Value) {
    let volumes = pod.list(&["spec", "volumes"]);
    let existing = volumes.iter().map(|v| v.text(&["name"])).find(|name| name.starts_with(VOLUME_PREFIX));
    let has_volume = existing.is_some();
    let volume = existing.map_or_else(|| generate_name(VOLUME_PREFIX, rand::random()), String::from);
    let mount = json!({"name": volume, "readOnly": true, "mountPath": MOUNT_PATH});
    let mut mounted = false;
    for field in ["initContainers", "containers"] {
        for container in pod["spec"].get_mut(field).and_then(Value::as_array_mut).into_iter().flatten() {
            if !container.list(&["volumeMounts"]).iter().any(|m| m["mountPath"] == MOUNT_PATH) {
                push(&mut container["volumeMounts"], mount.clone());
                mounted = true;
            }
        }
    }
    if mounted && !has_volume {
        push(&mut pod["spec"]["volumes"], json!({"name": volume, "projected": token_volume()}));
    }
}

fn token_volume() -> Value {
    json!({
        "sources": [
            {"serviceAccountToken": {"expirationSeconds": TOKEN_SECONDS, "path": "token"}},
            {"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
            {"downwardAPI": {"items": [
                {"path": "namespace", "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"}}
            ]}},
        ],
        "defaultMode": 420,
    })
}
