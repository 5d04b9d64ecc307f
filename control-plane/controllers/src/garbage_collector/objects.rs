//! The garbage collector's API requests for objects of any kind, and the rules for proving that an owner is gone.
//!
//! A 404 alone is no proof, because the path may be that of a version or a scope that is no longer served.

use std::sync::Arc;

use api_client::{Client, Propagation, Verb, escape};
use api_machinery::{Status, path_segment_errors};
use bytes::Bytes;
use serde_json::{Value, json};

use super::graph::Identity;
use super::monitor::{Observed, serves};
use crate::error::{Error, Outcome};
use crate::resources::{self, ApiResource, Metadata, discover_group};

const JSON: &str = "application/json";
const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

/// The result of looking up an owner reference.
pub(super) enum Owner {
    Exists(Box<Metadata>),
    Absent,
    /// The owner's kind is namespaced but its dependent is not, so the owner cannot be located.
    WithoutNamespace,
}

pub(super) struct Objects {
    pub(super) client: Client,
    pub(super) observed: Arc<Observed>,
}

impl Objects {
    /// Fetches the object's current metadata, or returns `None` if the object is gone.
    pub(super) async fn get(&self, object: &Identity) -> Outcome<Option<Metadata>> {
        Ok(self.get_as(&self.resource(object)?, object).await?)
    }

    /// Returns the PersistentVolumeClaims that name `owner`.
    pub(super) async fn claims_of(&self, owner: &Identity) -> Outcome<Vec<Identity>> {
        let path = format!("/api/v1/namespaces/{}/persistentvolumeclaims", owner.namespace);
        let mut claims = resources::list(&self.client, path).await?;
        claims.retain(|claim| claim.owner_references.iter().any(|reference| reference.uid == owner.uid));
        let identity = |Metadata { namespace, name, uid, .. }| Identity {
            group: String::new(),
            kind: "PersistentVolumeClaim".into(),
            namespace,
            name,
            uid,
        };
        Ok(claims.into_iter().map(identity).collect())
    }

    /// Looks up an owner through the API.
    ///
    /// # Errors
    ///
    /// Fails if it cannot be determined whether the owner exists, as for a kind that is not currently served.
    pub(super) async fn find_owner(&self, owner: &Identity) -> Outcome<Owner> {
        if !path_segment_errors(&owner.name).is_empty() {
            return Ok(Owner::Absent);
        }
        if let Ok(Some(found)) = self.get(owner).await {
            return Ok(Owner::Exists(Box::new(found)));
        }
        let Some(resource) = self.discover(owner).await? else {
            return if self.is_crd_deleted(owner).await? { Ok(Owner::Absent) } else { Err(no_matches(owner)) };
        };
        if resource.namespaced && owner.namespace.is_empty() {
            return Ok(Owner::WithoutNamespace);
        }
        let found = match self.get_as(&resource, owner).await {
            // Some aggregated APIs do not say what they did not find.
            Err(status) if status.code == 404 => self.find_in_list(&resource, owner).await?,
            found => found?,
        };
        Ok(found.map_or(Owner::Absent, |found| Owner::Exists(Box::new(found))))
    }

    /// Deletes the object, unless its owners have changed since `latest` was read.
    pub(super) async fn delete(&self, object: &Identity, latest: &Metadata, policy: Propagation) -> Outcome {
        let delete = |version: Option<&str>| {
            let preconditions = json!({"uid": latest.uid, "resourceVersion": version});
            let options = json!({"kind": "DeleteOptions", "apiVersion": "v1", "propagationPolicy": policy,
                "preconditions": preconditions});
            self.write(Verb::Delete, object, JSON, options)
        };
        let outcome = delete(Some(&latest.resource_version)).await;
        if !matches!(&outcome, Err(Error::Api(status)) if status.is_conflict()) {
            return outcome;
        }
        // An object that is written all the time would never be deleted at the version that was read.
        match self.get(object).await? {
            None => Ok(()),
            Some(now) if now.deletion_timestamp.is_some() => outcome,
            Some(now) if now.owner_references == latest.owner_references => delete(None).await,
            Some(_) => outcome,
        }
    }

    /// Replaces one field of the object's metadata, unless the object has changed since `latest` was read.
    pub(super) async fn set(&self, object: &Identity, latest: &Metadata, field: &str, items: Vec<Value>) -> Outcome {
        let mut metadata = json!({"uid": latest.uid, "resourceVersion": latest.resource_version});
        metadata[field] = json!(Some(items).filter(|items| !items.is_empty()));
        let patch = json!({"metadata": metadata});
        self.write(Verb::Patch, object, "application/merge-patch+json", patch).await
    }

    async fn write(&self, verb: Verb, object: &Identity, content_type: &'static str, body: Value) -> Outcome {
        let path = self.resource(object)?.path(Some(&object.namespace), &object.name);
        let body = body.to_string().into();
        match self.client.raw(verb, path, content_type, body).await {
            Err(status) if !is_missing(&status, &object.name) => Err(status.into()),
            _ => Ok(()),
        }
    }

    fn resource(&self, object: &Identity) -> Outcome<ApiResource> {
        let resource = self.observed.resource(object);
        resource.ok_or_else(|| no_matches(object))
    }

    async fn get_as(&self, resource: &ApiResource, object: &Identity) -> Result<Option<Metadata>, Status> {
        let path = resource.path(Some(&object.namespace), &object.name);
        match self.client.raw(Verb::Get, path, JSON, Bytes::new()).await {
            Ok(body) => Ok(Some(Metadata::of(&body)?).filter(|found| found.uid == object.uid)),
            Err(status) if is_missing(&status, &object.name) => Ok(None),
            Err(status) => Err(status),
        }
    }

    async fn find_in_list(&self, resource: &ApiResource, object: &Identity) -> Result<Option<Metadata>, Status> {
        let path = resource.path(Some(&object.namespace), "");
        let path = format!("{path}?fieldSelector=metadata.name%3D{}", escape(&object.name));
        let items = resources::list(&self.client, path).await?;
        Ok(items.into_iter().find(|found| found.uid == object.uid))
    }

    /// Asks API discovery for the resource that currently serves the object's kind. Returns `None` if the kind is not served.
    async fn discover(&self, object: &Identity) -> Result<Option<ApiResource>, Status> {
        let mut found = match discover_group(&self.client, &object.group).await {
            Err(status) if status.is_not_found() => return Ok(None),
            found => found?,
        };
        match found.resources.into_iter().find(|r| serves(r, object)) {
            Some(resource) => Ok(Some(resource)),
            None => found.failed_groups.pop().map_or(Ok(None), |(_, status)| Err(status)),
        }
    }

    /// Returns whether the CRD of the object's kind was observed to be deleted and has not been recreated.
    async fn is_crd_deleted(&self, object: &Identity) -> Result<bool, Status> {
        let Some(name) = self.observed.deleted_crd(object) else {
            return Ok(false);
        };
        let path = format!("{CRDS}/{name}");
        match self.client.raw(Verb::Get, path, JSON, Bytes::new()).await {
            Err(status) if is_missing(&status, &name) => Ok(true),
            found => found.map(|_| false),
        }
    }
}

/// Returns whether `status` is a 404 error that names the object `name`, as opposed to a 404 for a path that is not served.
fn is_missing(status: &Status, name: &str) -> bool {
    status.is_not_found() && status.details.as_ref().is_some_and(|d| d.name == name)
}

fn no_matches(object: &Identity) -> Error {
    let Identity { kind, group, .. } = object;
    Error::NotReady(format!("no matches for kind \"{kind}\" in group \"{group}\""))
}
