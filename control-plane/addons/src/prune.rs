//! Prunes an object that was removed from its manifest. The object is kept if it was not created by an add-on, or if deleting it would lose
//! data.

use std::collections::BTreeSet;

use api_machinery::{ObjectExt, Status, deployer_of, group_version, is_ephemeral_claim};
use serde_json::Value;

use crate::objects::{Api, CRD, ObjectId, is_created, is_gateway_crd, is_managed};
use crate::prune_exemptions::Reason;

/// The API groups and kinds of objects that hold data, which is lost when they are deleted and which reapplying a manifest cannot restore.
const DATA: [(&str, &str); 5] = [
    ("", "Namespace"),
    ("", "PersistentVolume"),
    ("", "PersistentVolumeClaim"),
    ("snapshot.storage.k8s.io", "VolumeSnapshot"),
    ("snapshot.storage.k8s.io", "VolumeSnapshotContent"),
];

pub enum Pruned {
    Deleted,
    Held(Reason),
    /// There is nothing to prune: the object is gone, belongs to no add-on, or is a shared CRD of the Gateway API.
    Nothing,
}

/// Prunes the objects that were removed from add-on manifests, during one reconciliation.
pub struct Pruner<'a> {
    pub api: &'a mut Api,
    /// The UIDs of all direct and indirect owners of objects that hold user data, such as namespaces, PersistentVolumes and claims. They
    /// are computed on first use.
    owners: Option<BTreeSet<String>>,
}

impl<'a> Pruner<'a> {
    pub fn new(api: &'a mut Api) -> Self {
        Self { api, owners: None }
    }

    /// Deletes an object that is no longer in its add-on's manifest, if that is safe. `doubt` is a reason to keep the object that
    /// follows from how it left its manifest.
    pub async fn prune(&mut self, id: &ObjectId, doubt: Option<Reason>) -> Result<Pruned, Status> {
        let Some((path, live)) = self.api.find(id).await?.filter(|(_, live)| is_managed(live) && !is_gateway_crd(live))
        else {
            return Ok(Pruned::Nothing);
        };
        // Data come first: whoever reads the reason is about to delete the object by hand.
        let reason = if let Some(reason) = self.risk_to_data(id, &live).await? {
            reason
        } else if !is_created(&live) || deployer_of(&live).is_some() {
            Reason::Adopted
        } else if let Some(reason) = doubt {
            reason
        } else {
            self.api.delete(path, live.uid()).await?;
            return Ok(Pruned::Deleted);
        };
        Ok(Pruned::Held(reason))
    }

    /// Returns the reason why deleting this object may lose data, if there is one.
    pub async fn risk_to_data(&mut self, id: &ObjectId, live: &Value) -> Result<Option<Reason>, Status> {
        if DATA.contains(&(&id.group, &id.kind)) || id.kind == CRD && self.has_objects(live).await? {
            return Ok(Some(Reason::HoldsData));
        }
        if deletes_its_claims(live) || self.owns_data(live).await? {
            return Ok(Some(Reason::OwnsData));
        }
        Ok(has_custom_finalizer(id, live).then_some(Reason::Finalizer))
    }

    async fn owns_data(&mut self, object: &Value) -> Result<bool, Status> {
        let owners = match self.owners.take() {
            Some(owners) => owners,
            None => self.owners_of_data().await?,
        };
        Ok(self.owners.insert(owners).contains(object.uid()))
    }

    /// Returns the uids of all direct and indirect owners of objects that hold data, such as PersistentVolumeClaims. Deleting such an owner
    /// would make the garbage collector delete the data. The owners are found by following ownerReferences upwards from those objects.
    async fn owners_of_data(&mut self) -> Result<BTreeSet<String>, Status> {
        let (mut open, mut found) = (Vec::new(), BTreeSet::new());
        for (group, kind) in DATA.into_iter().chain([("apiextensions.k8s.io", CRD)]) {
            let visit = |object: &Value| {
                let claim = (kind == "PersistentVolumeClaim").then(|| object.name().to_owned());
                open.extend(owners(object).map(|owner| (owner, claim.clone())));
            };
            self.api.for_each(group, kind, visit).await?;
        }
        // A reference with the right uid and a wrong name must not hide the real owner's own owners.
        let mut visited = BTreeSet::new();
        while let Some(((uid, id), claim)) = open.pop() {
            if let Some(claim) = claim.filter(|_| id.group.is_empty() && id.kind == "Pod")
                && self.api.find(&id).await?.is_some_and(|(_, pod)| is_ephemeral_claim(&pod, &claim))
            {
                continue;
            }
            found.insert(uid);
            if visited.insert(id.clone())
                && let Some((_, owner)) = self.api.find(&id).await?
            {
                open.extend(owners(&owner).map(|owner| (owner, None)));
            }
        }
        Ok(found)
    }

    /// Returns whether the CRD may have custom resources. The result is false only if an empty list was seen.
    async fn has_objects(&self, crd: &Value) -> Result<bool, Status> {
        let mut versions = crd.list(&["spec", "versions"]).iter();
        let Some(version) = versions.find(|version| version.flag(&["served"])) else {
            return Ok(true);
        };
        let api_version = group_version(crd.text(&["spec", "group"]), version.text(&["name"]));
        let path = format!("/apis/{api_version}/{}?limit=1", crd.text(&["spec", "names", "plural"]));
        let list = match self.api.get_json(&path).await {
            // The conversion webhook may be down, and the chart's upgrade that asks may be its repair.
            Err(status) if status.code == 500 => return Ok(true),
            list => list?,
        };
        Ok(list.is_null() || !list.list(&["items"]).is_empty())
    }
}

/// Returns whether the object is a custom resource with a finalizer.
fn has_custom_finalizer(id: &ObjectId, object: &Value) -> bool {
    object.finalizers().next().is_some() && id.is_custom()
}

/// Returns whether the object is a StatefulSet whose PersistentVolumeClaims are deleted with it. This is read from its retention policy,
/// because the StatefulSet controller may add the ownerReferences to the claims at any moment.
fn deletes_its_claims(object: &Value) -> bool {
    object.text(&["spec", "persistentVolumeClaimRetentionPolicy", "whenDeleted"]) == "Delete"
}

/// Returns the UID and the `ObjectId` of each owner in the object's `ownerReferences`.
fn owners(object: &Value) -> impl Iterator<Item = (String, ObjectId)> {
    object.owner_references().iter().map(|owner| {
        let id = ObjectId {
            namespace: object.namespace().to_owned(),
            name: owner.text(&["name"]).to_owned(),
            ..ObjectId::of(owner)
        };
        (owner.text(&["uid"]).to_owned(), id)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finalizer_protects_a_custom_resource_whatever_its_group_is_called() {
        for (api_version, kind, expected) in [
            ("objectstorage.k8s.io/v1alpha1", "BucketClaim", true),
            ("example.com/v1", "Database", true),
            ("networking.k8s.io/v1", "Ingress", false),
            ("apiextensions.k8s.io/v1", CRD, false),
        ] {
            let object =
                serde_json::json!({"apiVersion": api_version, "kind": kind, "metadata": {"finalizers": ["a/b"]}});
            assert_eq!(has_custom_finalizer(&ObjectId::of(&object), &object), expected, "{kind}");
        }
    }
}
