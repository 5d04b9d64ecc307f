//! ExtendedResourceToleration: gives a pod that requests an extended resource, such as a GPU, a toleration for the taint whose key is that
//! resource's name. Nodes with such a resource can then be tainted to keep other pods off them.
//!
//! Upstream: `plugin/pkg/admission/extendedresourcetoleration`.

use std::collections::BTreeSet;

use api_machinery::{ObjectExt, Status};
use component_helpers::is_extended_resource_name;
use dyn_async::dyn_async;
use serde_json::json;

use super::{containers, push, writes};
use crate::interfaces::{Admission, Attributes};

pub(super) struct ExtendedResourceToleration;

#[dyn_async]
impl Admission for ExtendedResourceToleration {
    fn name(&self) -> &'static str {
        "ExtendedResourceToleration"
    }

    fn handles(&self, attributes: &Attributes) -> bool {
        writes(attributes, "pods")
    }

    async fn admit(&self, attributes: &mut Attributes) -> Result<(), Status> {
        let Some(pod) = &mut attributes.object else {
            return Ok(());
        };
        let requests = containers(pod).filter_map(|container| container.map(&["resources", "requests"]));
        let names: BTreeSet<String> = requests.flat_map(|requests| requests.keys().cloned()).collect();
        for name in names.iter().filter(|name| is_extended_resource_name(name)) {
            let toleration = json!({"key": name, "operator": "Exists", "effect": "NoSchedule"});
            if !pod.list(&["spec", "tolerations"]).contains(&toleration) {
                push(&mut pod["spec"]["tolerations"], toleration);
            }
        }
        Ok(())
    }
}
