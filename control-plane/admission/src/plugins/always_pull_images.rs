//! The admission plugin AlwaysPullImages. It sets every pull policy to `Always`, so that each pod must prove to the registry that it may
//! use its images, even if the node already has them.
//!
//! Upstream: `plugin/pkg/admission/alwayspullimages`.

use std::collections::HashSet;

use api_machinery::{ObjectExt, Status};
use dyn_async::dyn_async;
use serde_json::Value;

use super::{CONTAINER_LISTS, containers, forbid, writes};
use crate::interfaces::{Admission, Attributes};

pub(super) struct AlwaysPullImages;

/// Returns each image pull policy in the pod that is not `Always`. Each item holds the JSON pointer of the object that contains the policy,
/// the field path of that object, and the name of the policy's field.
fn other_policies(pod: &Value) -> Vec<(String, String, &'static str)> {
    let places = CONTAINER_LISTS.map(|list| (list, "", "imagePullPolicy"));
    let mut found = Vec::new();
    for (list, inner, field) in places.into_iter().chain([("volumes", "/image", "pullPolicy")]) {
        for (at, item) in pod.list(&["spec", list]).iter().enumerate() {
            if item.pointer(inner).is_some_and(|holder| holder.is_object() && holder[field] != "Always") {
                found.push((
                    format!("/spec/{list}/{at}{inner}"),
                    format!("spec.{list}[{at}]{}", inner.replace('/', ".")),
                    field,
                ));
            }
        }
    }
    found
}

fn images(pod: &Value) -> HashSet<&str> {
    containers(pod).map(|container| container.text(&["image"])).collect()
}

#[dyn_async]
impl Admission for AlwaysPullImages {
    fn name(&self) -> &'static str {
        "AlwaysPullImages"
    }

    fn handles(&self, attributes: &Attributes) -> bool {
        let update = attributes.object.as_ref().zip(attributes.old.as_ref());
        writes(attributes, "pods") && update.is_none_or(|(pod, old)| !images(pod).is_subset(&images(old)))
    }

    async fn admit(&self, attributes: &mut Attributes) -> Result<(), Status> {
        let Some(pod) = &mut attributes.object else {
            return Ok(());
        };
        for (pointer, _, field) in other_policies(pod) {
            if let Some(holder) = pod.pointer_mut(&pointer) {
                holder[field] = "Always".into();
            }
        }
        Ok(())
    }

    async fn validate(&self, attributes: &Attributes) -> Result<(), Status> {
        let Some(pod) = &attributes.object else {
            return Ok(());
        };
        other_policies(pod).first().map_or(Ok(()), |(pointer, path, field)| {
            let policy = pod.pointer(pointer).map_or("", |holder| holder.text(&[field]));
            Err(forbid(
                attributes,
                format!("{path}.{field}: Unsupported value: {policy:?}: supported values: \"Always\""),
            ))
        })
    }
}
