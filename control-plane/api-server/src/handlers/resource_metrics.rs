//! `metrics.k8s.io`: the resource usage of nodes and pods (`kubectl top`, autoscalers), from the stats of the nodes' agents.
//!
//! Nothing is stored and nothing is polled. The nodes and pods, with their names and labels, come from the caches, and their usage is
//! fetched on demand (`scraper`).
//!
//! Upstream: `staging/src/k8s.io/metrics`.

mod scraper;
mod summary;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use api_machinery::{Status, Timestamp, columns_of, format_duration, format_time};
use http::StatusCode;
use serde_json::{Value, json};

use crate::endpoints::{Context, Response, render, table};
use crate::handlers::Core;
use crate::registry::Resource;
use crate::storage::cache::CachedObject;
use summary::{NodeStats, Usage};

pub(crate) use scraper::{Scraper, Source};

/// The field that names a pod's node.
const NODE_NAME: &str = "spec.nodeName";

type ByNode = HashMap<String, Arc<NodeStats>>;

/// Handles a get or a list of metrics.
///
/// # Errors
///
/// Returns 404 for an object that does not exist or has no metrics yet, and 400 for an invalid selector.
pub(crate) async fn run(core: &Core, cx: &Context, resource: &Resource) -> Result<Response, Status> {
    let measured = core.registry.preferred("", &resource.kind.plural);
    let measured = measured.ok_or_else(Status::no_such_path)?;
    // The kind is another, the selectors, the namespace and the name are those of the objects that are measured.
    let scope = cx.scope(resource)?;
    let objects = measured.stored("list")?.all(&scope);
    if cx.info.is_named && objects.is_empty() {
        return Err(measured.not_found(&cx.info.name));
    }
    let items = if resource.kind.namespaced {
        pods(&core.scraper, &objects).await
    } else {
        nodes(&core.scraper, &objects).await
    };
    if cx.info.is_named {
        let [item] = &items[..] else {
            return Err(not_measured(cx, resource));
        };
        let table = table::of_unstored(cx, columns_of(&resource.kind, cx.features), &items)?;
        let mut object = json!({"kind": resource.kind.kind, "apiVersion": resource.api_version});
        for (field, value) in item.as_object().into_iter().flatten() {
            object[field] = value.clone();
        }
        return render::value(cx, StatusCode::OK, &table.unwrap_or(object));
    }
    if let Some(table) = table::of_unstored(cx, columns_of(&resource.kind, cx.features), &items)? {
        return render::value(cx, StatusCode::OK, &table);
    }
    let list = json!({
        "kind": resource.kind.list_kind, "apiVersion": resource.api_version, "metadata": {}, "items": items,
    });
    render::value(cx, StatusCode::OK, &list)
}

/// Returns metrics-server's error for an object without metrics.
fn not_measured(cx: &Context, resource: &Resource) -> Status {
    let name = match cx.info.namespace.as_str() {
        "" => cx.info.name.clone(),
        namespace => format!("{namespace}/{}", cx.info.name),
    };
    let plural = resource.kind.kind.to_ascii_lowercase();
    Status::not_found(&resource.kind.group, &plural, &name)
}

async fn nodes(scraper: &Scraper, objects: &[Arc<CachedObject>]) -> Vec<Value> {
    let names = objects.iter().map(|node| node.name().to_owned());
    let known = flow_control::release_while(scraper.of(names.collect())).await;
    let shown = objects.iter().filter_map(|node| {
        let usage = known.get(node.name())?.node.as_ref()?;
        let mut item = item(node, usage);
        item["usage"] = usage.quantities();
        Some(item)
    });
    shown.collect()
}

async fn pods(scraper: &Scraper, objects: &[Arc<CachedObject>]) -> Vec<Value> {
    let node_of = |pod: &CachedObject| pod.field(NODE_NAME).map(|name| name.into_owned());
    let nodes: BTreeSet<String> = objects.iter().filter_map(|pod| node_of(pod)).collect();
    let known: ByNode = flow_control::release_while(scraper.of(nodes.into_iter().collect())).await;
    let shown = objects.iter().filter_map(|pod| {
        let key = (pod.namespace().to_owned(), pod.name().to_owned());
        let containers = known.get(&node_of(pod)?)?.pods.get(&key)?;
        // The oldest sample says how new the whole is.
        let (_, oldest) = containers.iter().min_by_key(|(_, usage)| usage.at)?;
        let mut item = item(pod, oldest);
        let used = containers.iter();
        item["containers"] = used.map(|(name, usage)| json!({"name": name, "usage": usage.quantities()})).collect();
        Some(item)
    });
    shown.collect()
}

/// Builds the fields that NodeMetrics and PodMetrics have in common.
fn item(object: &CachedObject, usage: &Usage) -> Value {
    let mut metadata = json!({"name": object.name()});
    if !object.namespace().is_empty() {
        metadata["namespace"] = object.namespace().into();
    }
    metadata["creationTimestamp"] = format_time(Timestamp::now()).into();
    let labels = object.labels().iter();
    let labels: serde_json::Map<String, Value> =
        labels.map(|(key, value)| (key.to_string(), value.as_ref().into())).collect();
    if !labels.is_empty() {
        metadata["labels"] = labels.into();
    }
    json!({
        "metadata": metadata,
        "timestamp": format_time(usage.at),
        "window": format_duration(usage.window),
    })
}

#[cfg(test)]
mod tests;
