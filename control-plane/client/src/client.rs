//! Typed calls over a [`Backend`]: the verbs of the API for any [`Kind`].
//!
//! Upstream: `staging/src/k8s.io/client-go/gentype`.

use std::borrow::Cow;
use std::sync::Arc;

use api_machinery::{Status, scan};
use bytes::Bytes;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::Serialize;
use serde_json::{Value, json};

use crate::backend::{Backend, Call, User, Verb, WITHOUT_SPEC};
use crate::kind::Kind;
use crate::unknown_fields;
use crate::writes::Write;

/// A partial update of an object.
#[derive(Clone, Debug)]
pub enum Patch {
    Json(Value),
    Merge(Value),
    Strategic(Value),
    /// A server-side apply patch. It is forced: `manager` takes over conflicting fields from other field managers.
    Apply {
        manager: &'static str,
        object: Value,
    },
}

/// The propagation policy of a delete, which decides what happens to the object's dependents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Propagation {
    Orphan,
    Background,
    Foreground,
}

/// The options of a delete request. A field that is `None` keeps the server's default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeleteOptions {
    pub grace_period_seconds: Option<i64>,
    pub propagation: Option<Propagation>,
    /// A precondition: the object is deleted only if it still has this UID.
    pub uid: Option<String>,
    /// A precondition: the object is deleted only if it still has this resourceVersion.
    pub resource_version: Option<String>,
}

/// Returns whether the error is 404 NotFound, which means that the object does not exist.
pub fn is_not_found(status: &Status) -> bool {
    status.is_not_found()
}

/// Returns whether the error is 409 Conflict: the object changed since it was read, or a precondition failed.
pub fn is_conflict(status: &Status) -> bool {
    status.is_conflict()
}

/// Returns whether the error is 409 AlreadyExists, which means that the name is taken.
pub fn is_already_exists(status: &Status) -> bool {
    status.is_already_exists()
}

/// Returns whether the error is 422 Invalid, which means that the object failed validation.
pub fn is_invalid(status: &Status) -> bool {
    status.code == 422
}

/// A typed API client that acts as one user. Cheap to clone.
#[derive(Clone)]
pub struct Client {
    backend: Arc<dyn Backend>,
    user: Arc<User>,
    fence: Option<Bytes>,
}

impl Client {
    pub fn new(backend: Arc<dyn Backend>, user: Arc<User>) -> Self {
        Self { backend, user, fence: None }
    }

    /// Returns a client of the same API server that acts as another user.
    pub fn as_user(&self, user: Arc<User>) -> Self {
        Self { user, ..self.clone() }
    }

    /// Returns a client whose writes are rejected once the leadership term of `fence` has ended.
    pub fn fenced(&self, fence: Option<Bytes>) -> Self {
        Self { fence, ..self.clone() }
    }

    pub fn backend(&self) -> &Arc<dyn Backend> {
        &self.backend
    }

    pub async fn get<K: Kind>(&self, namespace: Option<&str>, name: &str) -> Result<K, Status> {
        self.send(Verb::Get, path::<K>(namespace, name, ""), Bytes::new()).await
    }

    /// Lists the objects of a namespace, or of the whole cluster. The result is current, unlike an informer's, which may lag.
    pub async fn list<K: Kind>(&self, namespace: Option<&str>) -> Result<Vec<K>, Status> {
        self.items(path::<K>(namespace, "", "")).await
    }

    /// Lists objects like [`Self::list`], but parses one at a time and passes it to `visitor`. It is for kinds that tenants can fill.
    pub async fn visit<K: Kind>(&self, namespace: Option<&str>, visitor: impl FnMut(K)) -> Result<(), Status> {
        let body = self.raw(Verb::Get, path::<K>(namespace, "", ""), "application/json", Bytes::new()).await?;
        visit_items(&body, visitor)
    }

    /// Fetches one object with a list request, for a user who may list but not get.
    pub async fn list_one<K: Kind>(&self, namespace: Option<&str>, name: &str) -> Result<Option<K>, Status> {
        let (path, name) = (path::<K>(namespace, "", ""), escape(name));
        let path = format!("{path}?fieldSelector=metadata.name%3D{name}");
        Ok(self.items(path).await?.pop())
    }

    async fn items<K: Kind>(&self, path: String) -> Result<Vec<K>, Status> {
        let body = self.raw(Verb::Get, path, "application/json", Bytes::new()).await?;
        let mut items = Vec::new();
        visit_items(&body, |item| items.push(item))?;
        Ok(items)
    }

    pub async fn create<K: Kind>(&self, namespace: Option<&str>, object: &K) -> Result<K, Status> {
        self.send(Verb::Post, path::<K>(namespace, "", ""), encode::<K, K>(object)?).await
    }

    /// Returns the object as [`Client::create`] would store it, and stores nothing.
    pub async fn create_dry_run<K: Kind>(&self, namespace: Option<&str>, object: &K) -> Result<K, Status> {
        self.send(Verb::Post, path::<K>(namespace, "", "") + "?dryRun=All", encode::<K, K>(object)?).await
    }

    /// Replaces the object (but not its status, where that is a subresource). Fails with a conflict if it has changed.
    pub async fn update<K: Kind>(&self, object: &K) -> Result<K, Status> {
        self.put(object, "").await
    }

    /// Replaces the object or a subresource, and does not parse the response.
    pub async fn replace<K: Kind>(&self, object: &K, subresource: &str) -> Result<Bytes, Status> {
        self.send_put::<K>(object.metadata(), subresource, "application/json", encode::<K, K>(object)?).await
    }

    /// Replaces the object's status with `status`, and returns the stored object. The request holds only the metadata and the status. It
    /// fails with a conflict if the stored object has changed since `object` was read.
    pub async fn update_status<K: Kind>(&self, object: &K, status: &impl Serialize) -> Result<K, Status> {
        decode::<K>(&self.send_status(object, status).await?)
    }

    /// Replaces the object's status like [`Client::update_status`], and does not parse the response.
    pub async fn send_status<K: Kind>(&self, object: &K, status: &impl Serialize) -> Result<Bytes, Status> {
        let metadata = object.metadata();
        let body = encode::<K, _>(&WithoutSpec { api_version: K::API_VERSION, kind: K::KIND, metadata, status })?;
        self.send_put::<K>(metadata, "status", WITHOUT_SPEC, body).await
    }

    /// Patches an object or one of its subresources. `subresource` is empty for the object itself.
    pub async fn patch<K: Kind>(
        &self,
        namespace: Option<&str>,
        name: &str,
        subresource: &str,
        patch: &Patch,
    ) -> Result<K, Status> {
        let response = self.send_patch::<K>(namespace, name, subresource, patch);
        decode::<K>(&response.await?)
    }

    /// Patches like [`Client::patch`], and does not parse the response.
    pub async fn send_patch<K: Kind>(
        &self,
        namespace: Option<&str>,
        name: &str,
        subresource: &str,
        patch: &Patch,
    ) -> Result<Bytes, Status> {
        let mut path = path::<K>(namespace, name, subresource);
        let (content_type, body) = match patch {
            Patch::Json(body) => ("application/json-patch+json", body),
            Patch::Merge(body) => ("application/merge-patch+json", body),
            Patch::Strategic(body) => ("application/strategic-merge-patch+json", body),
            Patch::Apply { manager, object } => {
                path.push_str(&format!("?fieldManager={manager}&force=true"));
                ("application/apply-patch+yaml", object)
            }
        };
        self.raw(Verb::Patch, path, content_type, body.to_string().into()).await
    }

    pub async fn delete<K: Kind>(
        &self,
        namespace: Option<&str>,
        name: &str,
        options: &DeleteOptions,
    ) -> Result<(), Status> {
        let mut body = json!({"kind": "DeleteOptions", "apiVersion": "v1"});
        if let Some(seconds) = options.grace_period_seconds {
            body["gracePeriodSeconds"] = seconds.into();
        }
        if let Some(propagation) = options.propagation {
            body["propagationPolicy"] = json!(propagation);
        }
        if let Some(uid) = &options.uid {
            body["preconditions"]["uid"] = json!(uid);
        }
        if let Some(version) = &options.resource_version {
            body["preconditions"]["resourceVersion"] = json!(version);
        }
        let path = path::<K>(namespace, name, "");
        self.raw(Verb::Delete, path, "application/json", body.to_string().into()).await.map(drop)
    }

    /// Posts to a subresource such as `binding`, `eviction` or `approval`; returns the raw object.
    pub async fn create_subresource<K: Kind>(
        &self,
        namespace: Option<&str>,
        name: &str,
        subresource: &str,
        body: &Value,
    ) -> Result<Value, Status> {
        let response = self.post::<K>(namespace, name, subresource, body).await?;
        serde_json::from_slice(&response).map_err(|e| Status::internal_error(e.to_string()))
    }

    /// Sends `body` in a POST request and returns the unparsed response. The request goes to the collection if `name` is empty, and
    /// otherwise to the object's `subresource`.
    pub async fn post<K: Kind>(
        &self,
        namespace: Option<&str>,
        name: &str,
        subresource: &str,
        body: &impl Serialize,
    ) -> Result<Bytes, Status> {
        let path = path::<K>(namespace, name, subresource);
        self.raw(Verb::Post, path, "application/json", encode::<K, _>(body)?).await
    }

    /// Replaces a subresource such as `finalize` or `approval` with the whole object as its body.
    pub async fn update_subresource<K: Kind>(&self, object: &K, subresource: &str) -> Result<K, Status> {
        self.put(object, subresource).await
    }

    /// Sends an untyped request, for resources that are known only at run time.
    pub async fn raw(
        &self,
        verb: Verb,
        path: String,
        content_type: &'static str,
        body: Bytes,
    ) -> Result<Bytes, Status> {
        let write = Write::of(verb, &path, &body);
        let call = Call { user: self.user.clone(), verb, path, content_type, body, fence: self.fence.clone() };
        let response = self.backend.call(call).await;
        if let Some(write) = write {
            write.count(response.is_ok());
        }
        response
    }

    /// Sends an update. If the kind can have fields that `K` does not know, the object is read first, and `body` gets them back.
    async fn send_put<K: Kind>(
        &self,
        metadata: &ObjectMeta,
        subresource: &str,
        content_type: &'static str,
        mut body: Bytes,
    ) -> Result<Bytes, Status> {
        let (namespace, name) = (metadata.namespace.as_deref(), metadata.name.as_deref().unwrap_or_default());
        if unknown_fields::are_possible(K::KIND, subresource) {
            let stored = self.raw(Verb::Get, path::<K>(namespace, name, ""), "application/json", Bytes::new()).await?;
            let known = encode::<K, K>(&decode::<K>(&stored)?)?;
            body =
                unknown_fields::restored(&body, &known, &stored).map_err(|e| Status::internal_error(e.to_string()))?;
        }
        self.raw(Verb::Put, path::<K>(namespace, name, subresource), content_type, body).await
    }

    async fn put<K: Kind>(&self, object: &K, subresource: &str) -> Result<K, Status> {
        decode::<K>(&self.replace(object, subresource).await?)
    }

    async fn send<K: Kind>(&self, verb: Verb, path: String, body: Bytes) -> Result<K, Status> {
        decode::<K>(&self.raw(verb, path, "application/json", body).await?)
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct WithoutSpec<'a, S> {
    api_version: &'static str,
    kind: &'static str,
    metadata: &'a ObjectMeta,
    status: &'a S,
}

fn encode<K: Kind, B: Serialize>(body: &B) -> Result<Bytes, Status> {
    serde_json::to_vec(body).map(Bytes::from).map_err(|e| Status::internal_error(format!("{}: {e}", K::KIND)))
}

fn decode<K: Kind>(body: &[u8]) -> Result<K, Status> {
    K::from_json(body).map_err(|e| Status::internal_error(format!("{}: {e}", K::KIND)))
}

fn visit_items<K: Kind>(list: &[u8], mut visitor: impl FnMut(K)) -> Result<(), Status> {
    let items = scan::find(list, &["items"]).ok_or_else(|| Status::internal_error("the list has no items"))?;
    for item in scan::items(items) {
        visitor(decode(item)?);
    }
    Ok(())
}

fn path<K: Kind>(namespace: Option<&str>, name: &str, subresource: &str) -> String {
    let mut path =
        if K::GROUP.is_empty() { format!("/api/{}", K::VERSION) } else { format!("/apis/{}/{}", K::GROUP, K::VERSION) };
    if let Some(namespace) = namespace.filter(|n| !n.is_empty()) {
        path.push_str("/namespaces/");
        path.push_str(namespace);
    }
    for part in [K::URL_PATH_SEGMENT, name, subresource] {
        if !part.is_empty() {
            path.push('/');
            path.push_str(&escape(part));
        }
    }
    path
}

/// Percent-encodes a string as one path segment or query value. Names of some kinds may contain `?`, `#` and spaces.
pub fn escape(text: &str) -> Cow<'_, str> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.~:".contains(&byte);
    if text.bytes().all(is_plain) {
        return text.into();
    }
    let escaped =
        text.bytes().map(|byte| if is_plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") });
    Cow::Owned(escaped.collect())
}

#[cfg(test)]
mod tests {
    use super::{path, visit_items};
    use k8s_openapi::api::{apps::v1::Deployment, core::v1::Pod};

    #[test]
    fn each_item_is_visited_before_the_next_is_parsed_and_none_is_skipped_in_silence() {
        for (list, expected, is_ok) in [
            (r#"{"items":[]}"#, "", true),
            (r#"{"items":[{"metadata":{"name":"a"}},{"metadata":{"name":"b"}}]}"#, "ab", true),
            (r#"{"items":[{"metadata":{"name":"a"}},{"metadata":1}]}"#, "a", false),
            ("{}", "", false),
        ] {
            let mut names = String::new();
            let outcome = visit_items(list.as_bytes(), |pod: Pod| names.extend(pod.metadata.name));
            assert_eq!(names, expected, "{list}");
            assert_eq!(outcome.is_ok(), is_ok, "{list}");
        }
    }

    #[test]
    fn request_paths_follow_the_url_layout_of_the_kubernetes_api() {
        assert_eq!(path::<Pod>(Some("a"), "b", "status"), "/api/v1/namespaces/a/pods/b/status");
        assert_eq!(path::<Deployment>(None, "", ""), "/apis/apps/v1/deployments");
        assert_eq!(path::<Pod>(None, "a:b c?", ""), "/api/v1/pods/a:b%20c%3F");
    }
}
