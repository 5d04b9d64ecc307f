//! Keeps Helm from deleting the data of a release (ADR 0168).
//!
//! What only holds data, such as a claim, is kept when the chart drops it. What owns data also runs, and needs the rest of its chart. So an
//! upgrade that drops it does not start.

use api_client::{Client, Verb};
use api_machinery::{ObjectExt, ObjectMutExt};
use serde_json::{Value, json};

use super::error::ChartError;
use super::inputs::Inputs;
use super::program::Helm;
use super::release::Revision;
use super::rendered::{self, Objects, RESOURCE_POLICY};
use super::write;
use crate::objects::{Api, ObjectId};
use crate::prune::Pruner;
use crate::prune_exemptions::Reason;

/// The annotation of a HelmChart that names the owners of data that an upgrade may delete, as `KIND/NAME@UID,…`. With the UID, it does not
/// cover a later object of the same name.
pub const MAY_DELETE: &str = "xebec.io/helm-may-delete";
/// The field manager of this controller's writes.
const MANAGER: &str = "kube-controller-manager";

/// An object of a release whose deletion may lose data.
pub struct DataObject {
    pub id: ObjectId,
    pub reason: Reason,
    path: String,
    uid: String,
    /// The resource policy of the live object.
    policy: Option<String>,
}

impl DataObject {
    fn holds_data(&self) -> bool {
        self.reason == Reason::HoldsData
    }

    fn is_kept(&self) -> bool {
        self.policy.as_deref() == Some("keep")
    }

    fn name(&self) -> String {
        format!("{}/{}@{}", self.id.kind, self.id.name, self.uid)
    }
}

/// Returns the existing data objects of a revision, except those that have the policy `keep` both in its manifest and in the cluster.
pub async fn of(client: &Client, helm: &Helm<'_>, revision: &Revision) -> Result<Vec<DataObject>, ChartError> {
    let (mut api, mut found) = (Api::new(client.clone()), Vec::new());
    let mut pruner = Pruner::new(&mut api);
    let has_keep = |object: &Value| object.annotation(RESOURCE_POLICY) == Some("keep");
    for (id, object) in revision.objects(helm).await? {
        if let Some((path, live)) = pruner.api.find(&id).await?
            && !(has_keep(&object) && has_keep(&live))
            && let Some(reason) = pruner.risk_to_data(&id, &live).await?
        {
            let policy = live.annotation(RESOURCE_POLICY).map(str::to_owned);
            found.push(DataObject { id: ObjectId::of(&live), reason, path, uid: live.uid().to_owned(), policy });
        }
    }
    Ok(found)
}

/// Fails if the upgrade from `base` would delete an owner of data that the HelmChart's annotation does not name. Otherwise it tells Helm to
/// keep the objects that hold data, and returns them.
pub async fn prepare_upgrade(
    client: &Client,
    helm: &Helm<'_>,
    chart: &Value,
    base: &Revision,
    inputs: &Inputs,
) -> Result<Vec<DataObject>, ChartError> {
    let (holders, mut owners): (Vec<_>, Vec<_>) =
        of(client, helm, base).await?.into_iter().partition(DataObject::holds_data);
    if !owners.is_empty() {
        let next = rendered::objects(helm, &helm.render_upgrade(inputs).await?).await?.ok_or(ChartError::Unreadable)?;
        owners.retain(|owner| !is_among(&owner.id, &next));
    }
    let allowed = Vec::from_iter(chart.annotation(MAY_DELETE).unwrap_or_default().split(',').map(str::trim));
    if let Some(owner) = owners.iter().find(|owner| !allowed.contains(&owner.name().as_str())) {
        let names = Vec::from_iter(owners.iter().map(DataObject::name)).join(",");
        return Err(ChartError::WouldDelete {
            object: owner.id.to_string(),
            reason: owner.reason.text(),
            command: format!(
                "kubectl annotate -n {} helmchart/{} --overwrite {MAY_DELETE}={names}",
                chart.namespace(),
                chart.name()
            ),
        });
    }
    // Version 0.7 has given them that policy, with which they would run on without the rest of their chart.
    for owner in owners.iter().filter(|owner| owner.is_kept()) {
        set_policy(client, owner, Value::Null).await?;
    }
    for holder in &holders {
        keep(client, holder).await?;
    }
    Ok(holders)
}

/// Tells Helm to keep the objects of a new revision that hold data, unless their chart gives them a policy.
pub async fn protect_from_rollback(client: &Client, helm: &Helm<'_>, revision: &Revision) -> Result<(), ChartError> {
    for object in
        of(client, helm, revision).await?.iter().filter(|object| object.holds_data() && object.policy.is_none())
    {
        keep(client, object).await?;
    }
    Ok(())
}

async fn keep(client: &Client, object: &DataObject) -> Result<(), ChartError> {
    // Even a write that changes nothing calls webhooks, which the last upgrade may have broken.
    if !object.is_kept() {
        set_policy(client, object, "keep".into()).await?;
    }
    // If this is refused, only a chart with a policy of its own fails, and Helm says why.
    let _ = disown_policy(client, object.path.clone()).await;
    Ok(())
}

async fn set_policy(client: &Client, object: &DataObject, policy: Value) -> Result<(), ChartError> {
    write(client, Verb::Patch, object.path.clone(), json!({"metadata": {"annotations": {RESOURCE_POLICY: policy}}}))
        .await?;
    Ok(())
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

/// Returns whether the live object `id` is one of `objects`, whose ids have a namespace even if their kind has none.
pub fn is_among(id: &ObjectId, objects: &Objects) -> bool {
    objects.iter().any(|(other, _)| {
        (&id.group, &id.kind, &id.name) == (&other.group, &other.kind, &other.name)
            && (id.namespace.is_empty() || id.namespace == other.namespace)
    })
}

/// Returns those of the objects that are not known to be gone.
pub async fn existing(client: &Client, ids: Vec<ObjectId>) -> Vec<ObjectId> {
    let (mut api, mut found) = (Api::new(client.clone()), Vec::new());
    for id in ids {
        if !matches!(api.find(&id).await, Ok(None)) {
            found.push(id);
        }
    }
    found
}

/// Returns the message that lists the objects that were kept, or nothing if there are none.
pub fn describe_kept(ids: &[ObjectId]) -> String {
    match Vec::from_iter(ids.iter().map(ToString::to_string)).join(", ") {
        list if list.is_empty() => list,
        list => format!("the chart no longer has these, which stay because they may hold data: {list}"),
    }
}
