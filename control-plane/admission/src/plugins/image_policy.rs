//! ImagePolicyWebhook: sends a pod's images to a webhook in an ImageReview, and lets the webhook decide whether the pod may use them.
//!
//! Upstream: `plugin/pkg/admission/imagepolicy`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use api_machinery::{ObjectExt, Status};
use config_files::{ConfigError, beside, decode};
use dyn_async::dyn_async;
use serde::Deserialize;
use serde_json::{Value, json};
use webhook_client::{CallError, ResponseCache, Webhook};

use super::{forbid, writes};
use crate::interfaces::{Admission, Attributes};
use crate::recorder::AuditLevel;

const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Document {
    image_policy: Spec,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct Spec {
    kube_config_file: PathBuf,
    #[serde(rename = "allowTTL")]
    allow_seconds: i32,
    #[serde(rename = "denyTTL")]
    deny_seconds: i32,
    #[serde(rename = "retryBackoff")]
    backoff_milliseconds: i32,
    default_allow: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Configuration {
    webhook: Webhook,
    allow_ttl: Duration,
    deny_ttl: Duration,
    default_allow: bool,
}

impl Configuration {
    pub(super) fn decode(document: Value, file: &Path) -> Result<Self, ConfigError> {
        let Document { image_policy: spec } = decode(document)?;
        let webhook = Webhook::load(&beside(file, &spec.kube_config_file))
            .map_err(|error| error.below("imagePolicy.kubeConfigFile"))?;
        // 0 is the default, and -1 is none.
        let or = |value: i32, default| {
            if value == 0 { default } else { u64::try_from(value).unwrap_or(0) }
        };
        Ok(Self {
            webhook: webhook.with_backoff(Duration::from_millis(or(spec.backoff_milliseconds, 500))),
            allow_ttl: Duration::from_secs(or(spec.allow_seconds, 300)),
            deny_ttl: Duration::from_secs(or(spec.deny_seconds, 30)),
            default_allow: spec.default_allow,
        })
    }

    async fn ask(self, review: Value) -> Result<(Value, Duration), CallError> {
        let status: Value = self.webhook.review(&review, TIMEOUT).await?;
        let ttl = if status.flag(&["allowed"]) { self.allow_ttl } else { self.deny_ttl };
        Ok((status, ttl))
    }
}

pub(super) struct ImagePolicyWebhook {
    /// The plugin's configuration, which is `None` only if the plugin is not enabled.
    configuration: Option<Configuration>,
    cache: ResponseCache<Value>,
}

impl ImagePolicyWebhook {
    pub(super) fn new(configuration: Option<Configuration>) -> Self {
        Self { configuration, cache: ResponseCache::default() }
    }
}

fn review(attributes: &Attributes, pod: &Value) -> Value {
    let lists: &[&str] =
        if attributes.subresource.is_empty() { &["containers", "initContainers"] } else { &["ephemeralContainers"] };
    let containers = lists.iter().flat_map(|list| pod.list(&["spec", list]));
    let containers: Vec<_> = containers.map(|container| json!({"image": container["image"]})).collect();
    let annotations = pod.map(&["metadata", "annotations"]).into_iter().flatten();
    let annotations: BTreeMap<_, _> = annotations.filter(|(key, _)| key.contains(".image-policy.k8s.io/")).collect();
    json!({
        "kind": "ImageReview", "apiVersion": "imagepolicy.k8s.io/v1alpha1", "metadata": {},
        "spec": {"containers": containers, "annotations": annotations, "namespace": attributes.namespace},
        "status": {"allowed": false},
    })
}

#[dyn_async]
impl Admission for ImagePolicyWebhook {
    fn name(&self) -> &'static str {
        "ImagePolicyWebhook"
    }

    fn handles(&self, attributes: &Attributes) -> bool {
        writes(attributes, "pods") || writes(attributes, "pods/ephemeralcontainers")
    }

    async fn validate(&self, attributes: &Attributes) -> Result<(), Status> {
        let (Some(configuration), Some(pod)) = (&self.configuration, &attributes.object) else {
            return Ok(());
        };
        let review = review(attributes, pod);
        let key = review.to_string();
        let status = match flow_control::release_while(self.cache.get(&key, configuration.clone().ask(review))).await {
            Ok(status) => status,
            Err(error) if configuration.default_allow && error != CallError::Busy => {
                tracing::warn!(%error, "image policy webhook failed; admitting the pod because of defaultAllow");
                json!({"allowed": true, "auditAnnotations": {"failed-open": "true"}})
            }
            Err(error) => {
                return Err(forbid(attributes, format!("image policy webhook failed: {error}")));
            }
        };
        for (key, value) in status.map(&["auditAnnotations"]).into_iter().flatten() {
            let key = format!("imagepolicywebhook.image-policy.k8s.io/{key}");
            attributes.recorder.annotate(AuditLevel::Metadata, &key, || value.as_str().unwrap_or_default().into());
        }
        match status.text(&["reason"]) {
            _ if status.flag(&["allowed"]) => Ok(()),
            "" => Err(forbid(attributes, "one or more images rejected by webhook backend")),
            reason => {
                Err(forbid(attributes, format!("image policy webhook backend denied one or more images: {reason}")))
            }
        }
    }
}
