//! PodNodeSelector: a namespace's annotation, or the cluster's default, limits the nodes that its pods run on.
//!
//! Upstream: `plugin/pkg/admission/podnodeselector`.

use std::collections::BTreeMap;
use std::sync::Arc;

use api_client::ObjectReader;
use api_machinery::{ObjectExt, Status, label_value_errors, qualified_name_errors};
use config_files::{ConfigError, decode};
use dyn_async::dyn_async;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{forbid, namespace_of};
use crate::interfaces::{Admission, Attributes, Operation};

const ANNOTATION: &str = "scheduler.alpha.kubernetes.io/node-selector";
const CLUSTER_DEFAULT: &str = "clusterDefaultNodeSelector";

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(try_from = "String")]
struct Labels(BTreeMap<String, String>);

impl TryFrom<String> for Labels {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let label = |term: &str| {
            let (key, value) = term.split_once('=').map(|(key, value)| (key.trim(), value.trim()))?;
            (qualified_name_errors(key).is_empty() && label_value_errors(value).is_empty())
                .then(|| (key.into(), value.into()))
        };
        let labels: Option<_> = text.split_terminator(',').map(label).collect();
        labels.map(Self).ok_or_else(|| format!("invalid selector {text:?}: expected KEY=VALUE[,KEY=VALUE]"))
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Configuration {
    /// The node selectors of the PodNodeSelector configuration. One entry is the cluster's default node selector. Each other entry is keyed
    /// by a namespace, and lists the only node labels that its pods may select.
    #[serde(rename = "podNodeSelectorPluginConfig")]
    selectors: BTreeMap<String, Labels>,
}

impl Configuration {
    pub(super) fn decode(document: Value) -> Result<Self, ConfigError> {
        decode(document)
    }
}

pub(super) struct PodNodeSelector {
    pub(super) reader: Arc<dyn ObjectReader>,
    pub(super) configuration: Configuration,
}

impl PodNodeSelector {
    /// Returns the pod's node selector merged with that of its namespace.
    async fn merged(&self, attributes: &Attributes) -> Result<Labels, Status> {
        let selectors = &self.configuration.selectors;
        let namespace = namespace_of(&*self.reader, attributes).await?;
        let Labels(mut merged) = match namespace["metadata"]["annotations"][ANNOTATION].as_str() {
            Some(text) => Labels::try_from(text.to_owned())
                .map_err(|error| forbid(attributes, format!("{ANNOTATION}: {error}")))?,
            None => selectors.get(CLUSTER_DEFAULT).cloned().unwrap_or_default(),
        };
        for (key, value) in attributes.object.iter().filter_map(|pod| pod.map(&["spec", "nodeSelector"])).flatten() {
            let value = value.as_str().unwrap_or_default();
            if merged.insert(key.clone(), value.into()).is_some_and(|other| other != value) {
                return Err(forbid(
                    attributes,
                    "pod node label selector conflicts with its namespace node label selector",
                ));
            }
        }
        let allowed = selectors.get(&attributes.namespace).filter(|allowed| !allowed.0.is_empty());
        if allowed.is_some_and(|allowed| merged.iter().any(|(key, value)| allowed.0.get(key) != Some(value))) {
            return Err(forbid(attributes, "pod node label selector labels conflict with its namespace whitelist"));
        }
        Ok(Labels(merged))
    }
}

#[dyn_async]
impl Admission for PodNodeSelector {
    fn name(&self) -> &'static str {
        "PodNodeSelector"
    }

    fn handles(&self, attributes: &Attributes) -> bool {
        attributes.is("", "pods") && attributes.operation == Operation::Create
    }

    async fn admit(&self, attributes: &mut Attributes) -> Result<(), Status> {
        let Labels(merged) = self.merged(attributes).await?;
        if let Some(pod) = attributes.object.as_mut().filter(|_| !merged.is_empty()) {
            pod["spec"]["nodeSelector"] = json!(merged);
        }
        Ok(())
    }

    async fn validate(&self, attributes: &Attributes) -> Result<(), Status> {
        self.merged(attributes).await.map(drop)
    }
}
