//! Implements `PodView` for a pod in JSON, as the API server has it.

use serde_json::Value;

use super::{ContainerResources, ContainerType, Field, PodView, ResourceList, StatusResources};
use crate::Quantity;

/// Parses a map of quantities, skipping invalid entries.
pub fn quantities(value: Option<&Value>) -> ResourceList {
    let pairs = value.and_then(Value::as_object).into_iter().flatten();
    let pairs = pairs.filter_map(|(name, value)| Some((name.clone(), quantity(value)?)));
    pairs.collect()
}

fn quantity(value: &Value) -> Option<Quantity> {
    match value {
        Value::String(text) => Quantity::parse(text).ok(),
        Value::Number(number) => Quantity::parse(&number.to_string()).ok(),
        _ => None,
    }
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn name(container: &Value) -> &str {
    container["name"].as_str().unwrap_or_default()
}

/// Returns the requests or limits in the `resources` of a spec or status, if it has that field.
fn resources(parent: &Value, field: Field) -> Option<ResourceList> {
    let resources = parent["resources"].as_object()?;
    Some(quantities(resources.get(field.as_str())))
}

fn status_resources(status: &Value, field: Field) -> Option<StatusResources> {
    Some(StatusResources {
        actuated: resources(status, field)?,
        allocated: quantities(status.get("allocatedResources")),
    })
}

impl PodView for Value {
    fn containers(&self, field: Field) -> impl Iterator<Item = ContainerResources<'_>> {
        let spec = &self["spec"];
        let regular = items(&spec["containers"]).iter();
        let regular = regular.map(|c| (c, ContainerType::Regular));
        let init = items(&spec["initContainers"]).iter();
        let init = init.map(|c| (c, ContainerType::of_init(c["restartPolicy"].as_str())));
        regular.chain(init).map(move |(container, kind)| ContainerResources {
            name: name(container),
            kind,
            list: resources(container, field).unwrap_or_default(),
        })
    }

    fn pod_level(&self, field: Field) -> Option<ResourceList> {
        resources(&self["spec"], field)
    }

    fn overhead(&self) -> ResourceList {
        quantities(self["spec"].get("overhead"))
    }

    fn container_statuses(&self, field: Field) -> impl Iterator<Item = (&str, StatusResources)> {
        let lists = ["containerStatuses", "initContainerStatuses"].map(|list| items(&self["status"][list]));
        let statuses = lists.into_iter().flatten();
        statuses.filter_map(move |status| Some((name(status), status_resources(status, field)?)))
    }

    fn pod_status(&self, field: Field) -> Option<StatusResources> {
        status_resources(&self["status"], field)
    }

    fn condition_reason(&self, kind: &str) -> Option<&str> {
        let mut conditions = items(&self["status"]["conditions"]).iter();
        conditions.find(|condition| condition["type"] == kind)?["reason"].as_str()
    }

    fn qos_class(&self) -> Option<&str> {
        self["status"]["qosClass"].as_str()
    }
}
