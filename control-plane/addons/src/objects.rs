//! Reads, applies and deletes single objects of any kind.

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::sync::LazyLock;

use api_client::{Client, Verb, escape};
use api_machinery::{KindTable, ObjectExt, ObjectMutExt, PartialObject, Status};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::addon::is_bundled;
use crate::gateway_api::{self, GATEWAY_CRDS};
use crate::manifest::digest;
use crate::rejection;

/// The annotation that names an object's manifest file. An object without it is never pruned.
pub const ANNOTATION: &str = "xebec.io/addon";
/// The annotation that is `true` on an object that an add-on created. Objects that were adopted, or that version 0.3 applied, lack it.
const CREATED: &str = "xebec.io/addon-created";
pub const FIELD_MANAGER: &str = "xebec-addons";
/// The number of objects in one response of a list.
const PAGE: usize = 50;
/// The start of the key of every Job.
pub const JOB_KEY: &str = "job-";
pub const CRD: &str = "CustomResourceDefinition";

#[derive(Debug, thiserror::Error)]
pub enum ObjectError {
    #[error("{}", .0.message)]
    Api(Status),
    #[error(
        "the cluster does not serve this kind in {0}; check apiVersion and kind, or add its CustomResourceDefinition"
    )]
    UnknownKind(String),
    #[error("this kind needs the program helm on every master, and no --disable-helm-controller")]
    HelmChart,
    #[error("this kind needs a HelmChart and the program helm; {}", crate::traefik::HOW_TO_ADJUST)]
    TraefikConfig,
    #[error(
        "this kind needs the CRDs of the Gateway API; --gateway-api installs them from Xebec's packages, and so does \
         kubectl apply --server-side -f {}",
        gateway_api::RELEASE_URL
    )]
    GatewayApi,
    /// The API rejected a Secret as invalid. Its message is left out, because it may quote a value.
    #[error("it is invalid; `kubectl apply --server-side --dry-run=server` says why")]
    InvalidSecret,
    #[error("{0}")]
    Rejected(String),
    #[error("it belongs to another installation, and was left alone; remove that installation or this flag")]
    Foreign,
    #[error("it is being deleted, and is created again afterwards")]
    Terminating,
}

impl From<Status> for ObjectError {
    fn from(status: Status) -> Self {
        Self::Api(status)
    }
}

/// Identifies an object by group, kind, namespace and name, regardless of its API version.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ObjectId {
    pub group: String,
    pub kind: String,
    /// The object's namespace, or empty for a cluster-scoped kind.
    pub namespace: String,
    pub name: String,
}

impl ObjectId {
    /// Returns the id of an object. The namespace is taken as written in the object, without applying a default.
    pub fn of(object: &Value) -> Self {
        let (group, _) = object.api_version().rsplit_once('/').unwrap_or_default();
        Self {
            group: group.to_owned(),
            kind: object.kind().to_owned(),
            namespace: object.namespace().to_owned(),
            name: object.name().to_owned(),
        }
    }

    /// Returns whether this object is among `written`, the object ids as they are written in a manifest. The comparison allows for a
    /// manifest that omits the namespace `default`, or that names a namespace for a cluster-scoped kind.
    pub fn is_in(&self, written: &BTreeSet<Self>) -> bool {
        written.iter().any(|other| {
            (&self.name, &self.kind, &self.group) == (&other.name, &other.kind, &other.group)
                && (self.namespace == other.namespace
                    || matches!((&*self.namespace, &*other.namespace), ("", _) | ("default", "")))
        })
    }

    /// Returns a short text that stands for this id in an add-on's record. Later versions must compute the same.
    pub fn key(&self) -> String {
        let Self { group, kind, namespace, name } = self;
        format!("{}{}", if self.is_job() { JOB_KEY } else { "" }, digest(&format!("{group}/{kind}/{namespace}/{name}")))
    }

    pub fn is_job(&self) -> bool {
        self.group == "batch" && self.kind == "Job"
    }

    /// Returns whether the object is a custom resource.
    pub fn is_custom(&self) -> bool {
        static BUILT_IN: LazyLock<KindTable> = LazyLock::new(KindTable::all);
        BUILT_IN.kind(&self.group, &self.kind).is_none()
    }

    /// Returns the object's rank. Objects are applied in order of rank, and pruned in reverse order.
    pub fn rank(&self) -> u8 {
        match self.kind.as_str() {
            CRD | "Namespace" => 0,
            "ServiceAccount" | "Secret" | "ConfigMap" | "Service" | "LimitRange" | "ResourceQuota" => 1,
            "PriorityClass"
            | "RuntimeClass"
            | "StorageClass"
            | "VolumeAttributesClass"
            | "IngressClass"
            | "DeviceClass" => 1,
            _ if self.group == "rbac.authorization.k8s.io" => 1,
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
    /// The object's id. Its namespace is the one written in the manifest, until [`Api::locate`] has looked up whether the kind is
    /// namespaced.
    pub id: ObjectId,
    api_version: String,
    pub body: Bytes,
    /// The digest of the object's definition. Later versions must compute the same, or they would apply every object again.
    pub digest: String,
    /// The resourceVersion that the object of a bundled manifest had after it was last applied.
    applied: Option<String>,
}

impl Object {
    pub fn new(mut value: Value) -> Self {
        let api_version = value.api_version().to_owned();
        let id = ObjectId::of(&value);
        value.remove_field(&["metadata", "namespace"]);
        // The file may be the output of `kubectl get`. Restoring a controller's outdated record would make it repeat its work.
        for annotation in [ANNOTATION, CREATED, crate::helm::RECORD, "deployment.kubernetes.io/revision"] {
            value.map_mut(&["metadata", "annotations"]).shift_remove(annotation);
        }
        value.sort_all_objects();
        let body = value.to_string();
        Self { id, api_version, digest: digest(&body), body: body.into(), applied: None }
    }

    /// Returns whether this manifest object could be the object `id`. It is for an object whose kind the API server does not serve: its
    /// group may be misspelled and its namespace is not known, so only the kind and the name are compared.
    pub fn may_be(&self, id: &ObjectId) -> bool {
        (&self.id.kind, &self.id.name) == (&id.kind, &id.name)
    }
}

/// Returns whether a stored object belongs to an add-on and is not being deleted.
pub fn is_managed(live: &Value) -> bool {
    live.annotation(ANNOTATION).is_some() && !live.is_being_deleted()
}

/// Returns whether a stored object is one of the Gateway API CRDs that Xebec has installed because of the flag `--gateway-api-crd`.
pub fn is_gateway_crd(live: &Value) -> bool {
    live.annotation(ANNOTATION) == Some(GATEWAY_CRDS)
}

pub fn is_created(live: &Value) -> bool {
    live.annotation(CREATED) == Some("true")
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

/// The API location at which the objects of one kind are served.
struct Resource {
    prefix: String,
    plural: String,
    is_namespaced: bool,
}

impl Resource {
    /// Returns the object's API path, and defaults or clears the namespace in `id` as kubectl does.
    fn path(&self, id: &mut ObjectId) -> String {
        let (prefix, plural, name) = (&self.prefix, &self.plural, escape(&id.name));
        if !self.is_namespaced {
            id.namespace.clear();
            return format!("{prefix}/{plural}/{name}");
        }
        if id.namespace.is_empty() {
            id.namespace = "default".into();
        }
        format!("{prefix}/namespaces/{}/{plural}/{name}", escape(&id.namespace))
    }
}

/// A Kubernetes API client that caches discovery data and never refreshes it.
pub struct Api {
    client: Client,
    discovery: HashMap<String, Result<Value, Status>>,
}

impl Api {
    pub fn new(client: Client) -> Self {
        Self { client, discovery: HashMap::new() }
    }

    async fn get(&self, path: &str) -> Result<Bytes, Status> {
        self.client.raw(Verb::Get, path.to_owned(), "", Bytes::new()).await
    }

    /// Reads the JSON at `path`, and returns null if it is not found.
    pub async fn get_json(&self, path: &str) -> Result<Value, Status> {
        match self.get(path).await {
            Err(status) if status.code == 404 => Ok(Value::Null),
            body => serde_json::from_slice(&body?).map_err(Status::internal_error),
        }
    }

    async fn discover(&mut self, path: &str) -> Result<&Value, Status> {
        if !self.discovery.contains_key(path) {
            let document = self.get_json(path).await;
            self.discovery.insert(path.to_owned(), document);
        }
        self.discovery[path].as_ref().map_err(Status::clone)
    }

    /// Looks up the resource of a kind in discovery. Returns `None` if the kind is not served.
    async fn resource(&mut self, api_version: &str, kind: &str) -> Result<Option<Resource>, Status> {
        let prefix = prefix(api_version);
        let mut resources = self.discover(&prefix).await?.list(&["resources"]).iter();
        let found = resources.find(|r| r.kind() == kind && !r.text(&["name"]).contains('/'));
        Ok(found.map(|resource| Resource {
            prefix,
            plural: resource.text(&["name"]).to_owned(),
            is_namespaced: resource.flag(&["namespaced"]),
        }))
    }

    /// Returns the resource of a kind in each version that serves it, with the preferred one first.
    async fn resources(&mut self, group: &str, kind: &str) -> Result<Vec<Resource>, Status> {
        if group.is_empty() {
            return Ok(Vec::from_iter(self.resource("v1", kind).await?));
        }
        let (group, mut found) = (self.discover(&format!("/apis/{}", escape(group))).await?.clone(), Vec::new());
        for version in group.list(&["versions"]) {
            match self.resource(version.text(&["groupVersion"]), kind).await {
                Ok(resource) => found.extend(resource),
                Err(status) if found.is_empty() => return Err(status),
                Err(_) => {}
            }
        }
        Ok(found)
    }

    /// Returns the API path at which the object is applied. Fails if the API does not serve the object's kind.
    pub async fn locate(&mut self, object: &mut Object) -> Result<String, ObjectError> {
        let resource = self.resource(&object.api_version, &object.id.kind).await?;
        let id = &object.id;
        let resource = resource.ok_or_else(|| match (id.group.as_str(), id.kind.as_str()) {
            (crate::helm::GROUP, "HelmChartConfig") if id.name == "traefik" => ObjectError::TraefikConfig,
            (crate::helm::GROUP, "HelmChart" | "HelmChartConfig") => ObjectError::HelmChart,
            ("gateway.networking.k8s.io", "Gateway" | "GatewayClass" | "HTTPRoute")
                if object.api_version.ends_with("/v1") =>
            {
                ObjectError::GatewayApi
            }
            _ => ObjectError::UnknownKind(object.api_version.clone()),
        })?;
        Ok(resource.path(&mut object.id))
    }

    /// Applies the object, and returns whether that has changed it. That of a bundled manifest is left out while nobody has touched it.
    pub async fn apply(&self, file: &str, path: &str, object: &mut Object) -> Result<bool, ObjectError> {
        let live: Value = match self.get(path).await {
            Ok(live) if Some(resource_version(&live)?) == object.applied => return Ok(false),
            Err(status) if status.code == 404 => Value::Null,
            live => serde_json::from_slice(&live?).map_err(Status::internal_error)?,
        };
        let is_new = live.is_null();
        let is_foreign = !is_new && live.annotation(ANNOTATION).is_none();
        if file == GATEWAY_CRDS && (is_foreign || gateway_api::is_taken_over(&live)) {
            object.applied = Some(live.resource_version().to_owned());
            return Ok(false);
        }
        if is_bundled(file) && is_foreign {
            return if object.id.kind == "Namespace" { Ok(false) } else { Err(ObjectError::Foreign) };
        }
        let mut body: Value = serde_json::from_slice(&object.body).map_err(Status::internal_error)?;
        if !is_new {
            // The apply fails if somebody has replaced the object since it was read.
            body.set(&["metadata", "uid"], live.uid());
            if file == GATEWAY_CRDS {
                // It also fails if somebody has taken the CRD over since then.
                body.set(&["metadata", "resourceVersion"], live.resource_version());
            }
        }
        let mut applied = self.patch(file, path, &body, is_new || is_created(&live)).await?;
        let managers = applied.list(&["metadata", "managedFields"]);
        if is_new && managers.iter().any(|entry| entry["manager"] != FIELD_MANAGER) {
            // Somebody else has created it since it was read.
            applied = self.patch(file, path, &body, false).await?;
        }
        if is_bundled(file) {
            object.applied = Some(applied.resource_version().to_owned());
        } else if applied.is_being_deleted() {
            return Err(ObjectError::Terminating);
        }
        Ok(applied.resource_version() != live.resource_version())
    }

    async fn patch(&self, file: &str, path: &str, written: &Value, is_created: bool) -> Result<Value, ObjectError> {
        let mut body = written.clone();
        body.set(&["metadata", "annotations", ANNOTATION], file);
        if is_created {
            body.set(&["metadata", "annotations", CREATED], "true");
        }
        let path = format!("{path}?fieldManager={FIELD_MANAGER}&force=true&fieldValidation=Strict");
        match self.client.raw(Verb::Patch, path, "application/apply-patch+yaml", body.to_string().into()).await {
            Ok(applied) => Ok(serde_json::from_slice(&applied).map_err(Status::internal_error)?),
            Err(status) if written.kind() == "Secret" && [400, 422, 500].contains(&status.code) => {
                Err(ObjectError::InvalidSecret)
            }
            Err(status) => Err(ObjectError::Rejected(rejection::describe(&status, written))),
        }
    }

    /// Fetches the object from the API. Returns its API path and its content, or `None` if it does not exist.
    pub async fn find(&mut self, id: &ObjectId) -> Result<Option<(String, Value)>, Status> {
        let mut outcome = Ok(None);
        for resource in self.resources(&id.group, &id.kind).await? {
            let path = resource.path(&mut id.clone());
            match self.get_json(&path).await {
                // The conversion webhook may be down. The version in which the object is stored needs none.
                Err(status) if status.code == 500 => outcome = Err(status),
                // An ownerReference may have an invalid name, or a kind that cannot be read.
                Err(status) if [400, 405].contains(&status.code) => return Ok(None),
                live => return live.map(|live| (!live.is_null()).then_some((path, live))),
            }
        }
        outcome
    }

    /// Visits the objects of a kind in all namespaces.
    pub async fn for_each(&mut self, group: &str, kind: &str, mut visit: impl FnMut(&Value)) -> Result<(), Status> {
        let Some(Resource { prefix, plural, .. }) = self.resources(group, kind).await?.into_iter().next() else {
            return Ok(());
        };
        let mut token = String::new();
        loop {
            let page = self.get_json(&format!("{prefix}/{plural}?limit={PAGE}&continue={token}")).await?;
            page.list(&["items"]).iter().for_each(&mut visit);
            token = escape(page.text(&["metadata", "continue"])).into_owned();
            if token.is_empty() {
                return Ok(());
            }
        }
    }

    pub async fn delete(&self, path: String, uid: &str) -> Result<(), Status> {
        let options = json!({"propagationPolicy": "Background", "preconditions": {"uid": uid}});
        self.client.raw(Verb::Delete, path, "application/json", options.to_string().into()).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_of_controllers_in_an_exported_object_are_not_applied() {
        let object = |annotations: Value| Object::new(json!({"metadata": {"annotations": annotations}}));
        let exported =
            object(json!({"xebec.io/helm-release": "{}", "deployment.kubernetes.io/revision": "1", "own": "a"}));
        assert_eq!(exported.digest, object(json!({"own": "a"})).digest);
        assert_ne!(exported.digest, object(json!({})).digest);
    }

    #[test]
    fn stored_key_and_digest_of_an_object_never_change() {
        let job =
            Object::new(json!({"kind": "Job", "apiVersion": "batch/v1", "metadata": {"namespace": "a", "name": "b"}}));
        assert_eq!([job.id.key(), job.digest], ["job-295ea2eaae75d459", "cbc61e694d6ec9cc"]);
    }
}
