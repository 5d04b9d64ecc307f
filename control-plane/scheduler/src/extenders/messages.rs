//! The requests and responses that the scheduler and an extender exchange.
//!
//! Upstream: `staging/src/k8s.io/kube-scheduler/extender/v1`.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Node, Pod};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::framework::Rejection;
use crate::node_info::NodeInfo;
use crate::pod_info::PodInfo;

/// Decodes an extender's response, ignoring the case of field names as Go does, because extenders spell them in several ways. Node names,
/// which are also keys, are lower case anyway.
pub fn decode<T: DeserializeOwned>(body: &[u8]) -> serde_json::Result<T> {
    serde_json::from_value(with_lower_case(serde_json::from_slice(body)?))
}

fn with_lower_case(value: Value) -> Value {
    match value {
        Value::Array(items) => items.into_iter().map(with_lower_case).collect(),
        Value::Object(fields) => {
            (fields.into_iter()).map(|(name, value)| (name.to_ascii_lowercase(), with_lower_case(value))).collect()
        }
        scalar => scalar,
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct NodeArgs<'a> {
    pod: &'a Pod,
    nodes: Option<List<&'a Node>>,
    node_names: Option<Vec<&'a str>>,
}

#[derive(Serialize, Deserialize)]
struct List<T> {
    items: Option<Vec<T>>,
}

impl<'a> NodeArgs<'a> {
    pub fn new(pod: &'a PodInfo, nodes: &[&'a NodeInfo], only_names: bool) -> Self {
        let whole = || Some(nodes.iter().filter_map(|node| node.node.as_deref()).collect());
        Self {
            pod: &pod.pod,
            nodes: (!only_names).then(|| List { items: whole() }),
            node_names: only_names.then(|| nodes.iter().map(|node| node.name.as_str()).collect()),
        }
    }
}

#[derive(Deserialize)]
pub struct FilterResult {
    nodes: Option<List<Value>>,
    #[serde(rename = "nodenames")]
    node_names: Option<Vec<String>>,
    #[serde(rename = "failednodes")]
    failed: Option<BTreeMap<String, String>>,
    #[serde(rename = "failedandunresolvablenodes")]
    unresolvable: Option<BTreeMap<String, String>>,
    pub error: Option<String>,
}

impl FilterResult {
    pub fn accepted(&self, has_node_cache: bool) -> Vec<&str> {
        if let Some(names) = self.node_names.as_ref().filter(|_| has_node_cache) {
            return names.iter().map(String::as_str).collect();
        }
        let nodes = self.nodes.iter().flat_map(|list| &list.items).flatten();
        nodes.map(|node| node["metadata"]["name"].as_str().unwrap_or_default()).collect()
    }

    /// Returns the extender's reason for rejecting the node, or `None` if it gave none.
    pub fn rejection(&self, node: &str) -> Option<Rejection> {
        let reason = |all: &Option<BTreeMap<String, String>>| all.as_ref()?.get(node).cloned();
        let unresolvable = reason(&self.unresolvable).map(Rejection::unresolvable);
        unresolvable.or_else(|| reason(&self.failed).map(Rejection::unschedulable))
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct HostPriority {
    pub host: String,
    pub score: i64,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct BindingArgs<'a> {
    pub pod_name: &'a str,
    pub pod_namespace: &'a str,
    #[serde(rename = "PodUID")]
    pub pod_uid: &'a str,
    pub node: &'a str,
}

#[derive(Deserialize)]
pub struct BindingResult {
    pub error: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct PreemptionArgs<'a> {
    pub pod: &'a Pod,
    pub node_name_to_meta_victims: BTreeMap<&'a str, MetaVictims>,
}

#[derive(Deserialize)]
pub struct PreemptionResult {
    #[serde(rename = "nodenametometavictims")]
    pub victims: Option<BTreeMap<String, MetaVictims>>,
}

#[derive(Serialize, Deserialize)]
pub struct MetaVictims {
    #[serde(rename(serialize = "Pods"))]
    pub pods: Option<Vec<MetaPod>>,
    #[serde(default, rename(serialize = "NumPDBViolations", deserialize = "numpdbviolations"))]
    pub broken_budgets: usize,
}

#[derive(Serialize, Deserialize)]
pub struct MetaPod {
    #[serde(rename(serialize = "UID"))]
    pub uid: String,
}
