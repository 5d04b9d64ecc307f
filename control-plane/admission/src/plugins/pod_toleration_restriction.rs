//! PodTolerationRestriction: adds default tolerations to pods, and limits the tolerations that they may have. Both come from the
//! namespace's annotations or from the cluster's configuration.
//!
//! Upstream: `plugin/pkg/admission/podtolerationrestriction`.

use std::sync::Arc;

use api_client::ObjectReader;
use api_machinery::{ObjectExt, Status};
use component_helpers::{QosClass, pod_qos};
use config_files::{ConfigError, decode_kind};
use dyn_async::dyn_async;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{forbid, namespace_of, writes};
use crate::interfaces::{Admission, Attributes, Operation};

const DEFAULTS: &str = "scheduler.alpha.kubernetes.io/defaultTolerations";
const ALLOWED: &str = "scheduler.alpha.kubernetes.io/tolerationsWhitelist";

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
struct Toleration {
    #[serde(skip_serializing_if = "String::is_empty")]
    key: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    operator: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    value: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    effect: String,
    #[serde(rename = "tolerationSeconds", skip_serializing_if = "Option::is_none")]
    seconds: Option<i64>,
}

impl Toleration {
    /// Returns whether this toleration tolerates every taint that `other` does.
    fn covers(&self, other: &Self) -> bool {
        let any_value = self.operator == "Exists";
        let same_value =
            matches!(&*self.operator, "" | "Equal") && other.operator == "Equal" && self.value == other.value;
        let seconds = |one: &Self| one.seconds.unwrap_or(i64::MAX);
        self == other
            || ((self.key == other.key || (self.key.is_empty() && any_value))
                && (self.effect == other.effect || self.effect.is_empty())
                && (self.effect != "NoExecute" || seconds(other) <= seconds(self))
                && (any_value || same_value))
    }
}

fn of_pod(attributes: &Attributes) -> Result<Vec<Toleration>, Status> {
    let all = attributes.object.iter().flat_map(|pod| pod.list(&["spec", "tolerations"]));
    all.map(|one| Toleration::deserialize(one).map_err(|error| forbid(attributes, error))).collect()
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Configuration {
    default: Vec<Toleration>,
    whitelist: Vec<Toleration>,
}

impl Configuration {
    pub(super) fn decode(document: Value) -> Result<Self, ConfigError> {
        decode_kind(document, "Configuration", &["podtolerationrestriction.admission.k8s.io/v1alpha1"])
    }
}

pub(super) struct PodTolerationRestriction {
    pub(super) reader: Arc<dyn ObjectReader>,
    pub(super) configuration: Configuration,
}

impl PodTolerationRestriction {
    async fn of_namespace(&self, attributes: &Attributes, annotation: &str) -> Result<Option<Vec<Toleration>>, Status> {
        let namespace = namespace_of(&*self.reader, attributes).await?;
        match namespace["metadata"]["annotations"][annotation].as_str() {
            None => Ok(None),
            Some("") => Ok(Some(Vec::new())),
            Some(text) => {
                serde_json::from_str(text).map_err(|error| forbid(attributes, format!("{annotation}: {error}")))
            }
        }
    }
}

#[dyn_async]
impl Admission for PodTolerationRestriction {
    fn name(&self) -> &'static str {
        "PodTolerationRestriction"
    }

    fn handles(&self, attributes: &Attributes) -> bool {
        writes(attributes, "pods")
    }

    async fn admit(&self, attributes: &mut Attributes) -> Result<(), Status> {
        let is_new = attributes.operation == Operation::Create;
        let mut added = if is_new {
            self.of_namespace(attributes, DEFAULTS).await?.unwrap_or_else(|| self.configuration.default.clone())
        } else {
            Vec::new()
        };
        let mut all = of_pod(attributes)?;
        let Some(pod) = &mut attributes.object else {
            return Ok(());
        };
        if pod_qos(&*pod, attributes.features) != QosClass::BestEffort {
            added.push(Toleration {
                key: "node.kubernetes.io/memory-pressure".into(),
                operator: "Exists".into(),
                effect: "NoSchedule".into(),
                ..Toleration::default()
            });
        }
        for toleration in added {
            if !all.iter().any(|own| own.covers(&toleration)) {
                // An update may remove none.
                all.retain(|own| !is_new || !toleration.covers(own));
                all.push(toleration);
            }
        }
        if !all.is_empty() {
            pod["spec"]["tolerations"] = json!(all);
        }
        Ok(())
    }

    async fn validate(&self, attributes: &Attributes) -> Result<(), Status> {
        let annotated = self.of_namespace(attributes, ALLOWED).await?;
        let (scope, allowed) =
            annotated.as_ref().map_or(("cluster", &self.configuration.whitelist), |own| ("namespace", own));
        if allowed.is_empty() || of_pod(attributes)?.iter().all(|own| allowed.iter().any(|one| one.covers(own))) {
            return Ok(());
        }
        let subject = "pod tolerations (possibly merged with namespace default tolerations)";
        Err(forbid(attributes, format!("{subject} conflict with its {scope} whitelist")))
    }
}
