//! Keeps an upgrade from deleting the objects of a release that hold data (ADR 0168).

use api_client::{Client, Verb};
use api_machinery::{ObjectExt, ObjectMutExt};
use serde_json::json;

use super::error::ChartError;
use super::release::Revision;
use super::write;
use crate::manifest::RESOURCE_POLICY;
use crate::objects::{Api, ObjectId};

/// The field manager of this controller's writes.
const MANAGER: &str = "kube-controller-manager";

/// Tells Helm to keep each data object of `revision` that the next one lacks, and returns them all.
pub async fn protect(client: &Client, revision: &Revision) -> Result<Vec<ObjectId>, ChartError> {
    let mut all = Vec::new();
    for object in revision.data_objects(client).await? {
        // Even a write that changes nothing calls webhooks, which the last upgrade may have broken.
        if !object.is_kept {
            let keep = json!({"metadata": {"annotations": {RESOURCE_POLICY: "keep"}}});
            write(client, Verb::Patch, object.path.clone(), keep).await?;
        }
        // If this is refused, only a chart with a policy of its own fails, and Helm says why.
        let _ = disown_policy(client, object.path).await;
        all.push(object.id);
    }
    Ok(all)
}

/// Gives up the ownership of the annotation, so that Helm can apply a value of the chart without a conflict.
async fn disown_policy(client: &Client, path: String) -> Result<(), ChartError> {
    let live = Api::new(client.clone()).get_json(&path).await?;
    let before = live.list(&["metadata", "managedFields"]);
    let mut entries = before.to_vec();
    for entry in entries.iter_mut().filter(|entry| entry["manager"] == MANAGER) {
        entry.remove_field(&["fieldsV1", "f:metadata", "f:annotations", &format!("f:{RESOURCE_POLICY}")]);
    }
    if entries != before {
        let metadata = json!({"resourceVersion": live.resource_version(), "managedFields": entries});
        write(client, Verb::Patch, path, json!({"metadata": metadata})).await?;
    }
    Ok(())
}

/// Returns those of the `protected` objects that `revision` no longer has, as text.
pub fn dropped(protected: &[ObjectId], revision: &Revision) -> Result<Vec<String>, ChartError> {
    let present = revision.objects()?;
    // A manifest's ids get the release's namespace even if their kind has none.
    let is_same = |old: &ObjectId, new: &ObjectId| {
        (&old.group, &old.kind, &old.name) == (&new.group, &new.kind, &new.name)
            && (old.namespace.is_empty() || old.namespace == new.namespace)
    };
    let dropped = protected.iter().filter(|old| !present.iter().any(|(new, _)| is_same(old, new)));
    Ok(dropped.map(ToString::to_string).collect())
}
