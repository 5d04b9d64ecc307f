//! Applies and prunes single objects of any kind.

use std::collections::HashMap;
use std::fmt;

use api_client::{Client, Verb, escape};
use api_machinery::{ObjectExt, ObjectMutExt, PartialObject, Status, group_version};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Names the file of an object. One without it is never pruned.
const ANNOTATION: &str = "xebec.io/addon";
const APPLY: &str = "fieldManager=xebec-addons&force=true&fieldValidation=Strict";
const CRD: &str = "CustomResourceDefinition";
/// Deleting them deletes data that no manifest brings back.
const NEVER_PRUNED: [&str; 3] = ["Namespace", "PersistentVolume", "PersistentVolumeClaim"];

#[derive(Debug, thiserror::Error)]
pub enum ObjectError {
    #[error("{}", .0.message)]
    Api(Status),
    #[error(
        "the cluster does not serve this kind in {0}; check apiVersion and kind, or add its CustomResourceDefinition"
    )]
    UnknownKind(String),
    #[error(
        "Xebec has no Helm controller; use `helm install`, or replace it with the output of `helm template --include-crds`"
    )]
    HelmChart,
    /// The API's message may quote a value.
    #[error("it is invalid; `kubectl apply --server-side --dry-run=server` says why")]
    InvalidSecret,
}

impl From<Status> for ObjectError {
    fn from(status: Status) -> Self {
        Self::Api(status)
    }
}

/// The same in every version of its API.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ObjectId {
    group: String,
    kind: String,
    /// Empty if the kind has none.
    namespace: String,
    name: String,
}

impl ObjectId {
    /// Objects are applied in this order, and pruned in the reverse.
    pub fn rank(&self) -> u8 {
        match self.kind.as_str() {
            CRD | "Namespace" => 0,
            "ServiceAccount" | "Secret" | "ConfigMap" | "Service" | "LimitRange"
            | "ResourceQuota" => 1,
            kind if kind.ends_with("Class") || self.group == "rbac.authorization.k8s.io" => 1,
            // They would block the workloads that serve them.
            "APIService" | "MutatingWebhookConfiguration" | "ValidatingWebhookConfiguration" => 3,
            _ => 2,
        }
    }
}

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slash = if self.namespace.is_empty() { "" } else { "/" };
        write!(f, "{} {}{slash}{}", self.kind, self.namespace, self.name)
    }
}

/// An object of a manifest.
pub struct Object {
    /// With the namespace as written, until [`Api::locate`] has seen its kind.
    pub id: ObjectId,
    api_version: String,
    body: Bytes,
    /// The resourceVersion after the last apply.
    applied: Option<String>,
}

impl Object {
    pub fn new(file: &str, mut value: Value) -> Self {
        let api_version = value.api_version().to_owned();
        let id = ObjectId {
            group: api_version
                .rsplit_once('/')
                .unwrap_or_default()
                .0
                .to_owned(),
            kind: value.kind().to_owned(),
            namespace: value.namespace().to_owned(),
            name: value.name().to_owned(),
        };
        value.remove_field(&["metadata", "namespace"]);
        value.set(&["metadata", "annotations", ANNOTATION], file);
        Self {
            id,
            api_version,
            body: value.to_string().into(),
            applied: None,
        }
    }

    /// Whether two files say the same about it.
    pub fn equals(&self, other: &Self) -> bool {
        let written = |object: &Self| {
            let mut value: Value = serde_json::from_slice(&object.body).ok()?;
            value.remove_field(&["metadata", "annotations", ANNOTATION]);
            Some(value)
        };
        written(self) == written(other)
    }

    /// For an object whose kind is not served: its group may be misspelled, and its namespace is not known.
    pub fn may_be(&self, id: &ObjectId) -> bool {
        (&self.id.kind, &self.id.name) == (&id.kind, &id.name)
    }
}

pub enum Pruned {
    Deleted,
    /// It holds data.
    Kept,
    /// It is gone, or not ours.
    Nothing,
}

pub fn resource_version(object: &[u8]) -> Result<String, Status> {
    let object = PartialObject::from_json(object).map_err(Status::internal_error)?;
    Ok(String::from(&*object.metadata.resource_version))
}

fn prefix(api_version: &str) -> String {
    match api_version.split_once('/') {
        Some((group, version)) => format!("/apis/{}/{}", escape(group), escape(version)),
        None => format!("/api/{}", escape(api_version)),
    }
}

/// The API with its discovery, which is read once.
pub struct Api {
    client: Client,
    discovery: HashMap<String, Result<Value, Status>>,
}

impl Api {
    pub fn new(client: Client) -> Self {
        Self {
            client,
            discovery: HashMap::new(),
        }
    }

    async fn get(&self, path: &str) -> Result<Bytes, Status> {
        self.client
            .raw(Verb::Get, path.to_owned(), "", Bytes::new())
            .await
    }

    /// Null if there is nothing.
    async fn get_json(&self, path: &str) -> Result<Value, Status> {
        match self.get(path).await {
            Err(status) if status.code == 404 => Ok(Value::Null),
            body => serde_json::from_slice(&body?).map_err(Status::internal_error),
        }
    }

    /// The object's path, if its kind is served. Corrects the namespace as kubectl does.
    async fn path(
        &mut self,
        api_version: &str,
        id: &mut ObjectId,
    ) -> Result<Option<String>, Status> {
        let mut path = prefix(api_version);
        if !self.discovery.contains_key(&path) {
            let resources = self.get_json(&path).await;
            self.discovery.insert(path.clone(), resources);
        }
        let resources = self.discovery[&path]
            .as_ref()
            .map_err(Status::clone)?
            .list(&["resources"]);
        let Some(resource) = resources
            .iter()
            .find(|r| r.kind() == id.kind && !r.text(&["name"]).contains('/'))
        else {
            return Ok(None);
        };
        if resource.flag(&["namespaced"]) {
            if id.namespace.is_empty() {
                id.namespace = "default".into();
            }
            path = format!("{path}/namespaces/{}", escape(&id.namespace));
        } else {
            id.namespace.clear();
        }
        Ok(Some(format!(
            "{path}/{}/{}",
            resource.text(&["name"]),
            escape(&id.name)
        )))
    }

    /// The path at which the object is applied.
    pub async fn locate(&mut self, object: &mut Object) -> Result<String, ObjectError> {
        // Also where its CRD has come along from k3s: the object would be stored, and have no effect.
        if object.id.group == "helm.cattle.io" {
            return Err(ObjectError::HelmChart);
        }
        let path = self.path(&object.api_version, &mut object.id).await?;
        path.ok_or_else(|| ObjectError::UnknownKind(object.api_version.clone()))
    }

    /// Applies it unless it is as the last apply left it. Returns whether that changed it.
    pub async fn apply(&self, path: &str, object: &mut Object) -> Result<bool, ObjectError> {
        let live = self
            .get(path)
            .await
            .and_then(|live| resource_version(&live))
            .ok();
        if live.is_some() && live == object.applied {
            return Ok(false);
        }
        let (path, body) = (format!("{path}?{APPLY}"), object.body.clone());
        let applied = match self
            .client
            .raw(Verb::Patch, path, "application/apply-patch+yaml", body)
            .await
        {
            Err(status) if object.id.kind == "Secret" && [400, 422, 500].contains(&status.code) => {
                return Err(ObjectError::InvalidSecret);
            }
            applied => applied?,
        };
        object.applied = Some(resource_version(&applied)?);
        Ok(live != object.applied)
    }

    pub async fn prune(&mut self, id: &ObjectId) -> Result<Pruned, Status> {
        let Some(path) = self.path_in_any_version(id).await? else {
            return Ok(Pruned::Nothing);
        };
        let live = self.get_json(&path).await?;
        if live.annotation(ANNOTATION).is_none() {
            return Ok(Pruned::Nothing);
        }
        if NEVER_PRUNED.contains(&id.kind.as_str())
            || id.kind == CRD && self.has_objects(&live).await?
        {
            return Ok(Pruned::Kept);
        }
        let options =
            json!({"propagationPolicy": "Background", "preconditions": {"uid": live.uid()}});
        self.client
            .raw(
                Verb::Delete,
                path,
                "application/json",
                options.to_string().into(),
            )
            .await?;
        Ok(Pruned::Deleted)
    }

    async fn path_in_any_version(&mut self, id: &ObjectId) -> Result<Option<String>, Status> {
        if id.group.is_empty() {
            return self.path("v1", &mut id.clone()).await;
        }
        let group = self
            .get_json(&format!("/apis/{}", escape(&id.group)))
            .await?;
        for version in group.list(&["versions"]) {
            if let Some(path) = self
                .path(version.text(&["groupVersion"]), &mut id.clone())
                .await?
            {
                return Ok(Some(path));
            }
        }
        Ok(None)
    }

    /// True unless an empty list was seen.
    async fn has_objects(&self, crd: &Value) -> Result<bool, Status> {
        let Some(version) = crd
            .list(&["spec", "versions"])
            .iter()
            .find(|version| version.flag(&["served"]))
        else {
            return Ok(true);
        };
        let prefix = prefix(&group_version(
            crd.text(&["spec", "group"]),
            version.text(&["name"]),
        ));
        let list = self
            .get_json(&format!(
                "{prefix}/{}?limit=1",
                crd.text(&["spec", "names", "plural"])
            ))
            .await?;
        Ok(list.is_null() || !list.list(&["items"]).is_empty())
    }
}
