//! Handlers that are added to the server: virtual resources, which are not stored, and extensions with paths of their own.

use std::sync::Arc;

use api_client::{Backend, ObjectReader};
use api_machinery::{Kind, Status};
use auth::{RequestInfo, UserInfo};
use bytes::Bytes;
use dyn_async::dyn_async;
use features::Features;
use futures::stream::BoxStream;
use http::{HeaderMap, Method};
use serde_json::Value;

use crate::endpoints::origin::{Origin, Undo};
use crate::storage::store::{Op, Store};

/// A create request that is answered without storing anything, such as a TokenReview or a request to `serviceaccounts/token`.
#[derive(Debug)]
pub struct VirtualRequest<'a> {
    pub user: &'a UserInfo,
    /// The request's namespace, or empty for cluster-scoped kinds.
    pub namespace: &'a str,
    /// The name of the parent object if the request is for a subresource, and otherwise empty.
    pub name: &'a str,
    /// The request body, after it was checked against its type and its defaults were applied.
    pub object: Value,
    pub dry_run: bool,
    pub features: Features,
}

/// Handles creates of a kind that is not stored.
#[dyn_async]
pub trait VirtualResource: Send + Sync + 'static {
    /// Returns the API group and the plural that this handler serves. A subresource follows a slash, as in `("", "serviceaccounts/token")`.
    fn resource(&self) -> (&'static str, &'static str);

    /// Handles a create, and returns the object for the response.
    async fn create(&self, request: VirtualRequest<'_>) -> Result<Value, Status>;
}

/// One request for a path of an [`Extension`].
#[derive(Debug)]
pub struct ExtensionRequest<'a> {
    pub user: &'a UserInfo,
    pub origin: &'a Origin,
    pub info: &'a RequestInfo,
    pub method: &'a Method,
    /// The raw query string, without the question mark.
    pub query: &'a str,
    /// The rest of the URL path after the extension's own path, without leading or trailing slashes.
    pub rest: &'a str,
    pub headers: &'a HeaderMap,
    pub body: Bytes,
    pub features: Features,
}

/// Describes the write of one object to an API server extension, just before the write's transaction is committed.
pub struct Write<'a> {
    pub user: &'a UserInfo,
    pub origin: &'a Origin,
    /// The attributes of the request that caused this write. The request may name a collection, or an object other than the one that is
    /// written.
    pub info: &'a RequestInfo,
    pub headers: &'a HeaderMap,
    pub kind: &'a Kind,
    /// The object's JSON before the write, in its storage version, or `None` if the write creates it.
    pub before: Option<&'a [u8]>,
    /// The object's JSON after the write, or `None` if the write removes it.
    pub after: Option<&'a [u8]>,
}

/// The parts of the API server that an [`Extension`] may use.
#[dyn_async]
pub trait Host: Send + Sync + 'static {
    /// Returns the server's store. An extension's values are encrypted and decrypted in the same way as the server's own.
    fn store(&self) -> &dyn Store;

    fn backend(&self) -> Arc<dyn Backend>;

    fn reader(&self) -> &dyn ObjectReader;

    /// Returns the first served kind for which `test` is true. The core group is searched first, then the other built-in kinds, and then
    /// the custom resources.
    fn find_kind(&self, test: &dyn Fn(&Kind) -> bool) -> Option<Arc<Kind>>;

    /// Returns all served kinds: first those of the core group, then the other built-in kinds, and then custom ones. This is the order in
    /// which [`Self::find_kind`] searches them.
    fn kinds(&self) -> Vec<Arc<Kind>>;

    /// Returns the number of objects of the resource.
    fn count(&self, group: &str, plural: &str) -> usize;

    /// Returns whether the user who made the request `caller` would also be authorized for the request that `info` describes.
    async fn allows(&self, caller: &ExtensionRequest<'_>, info: &RequestInfo) -> bool;

    /// Records in the audit log that the caller of an extension has read the object at `path`.
    fn audit_read(&self, caller: &ExtensionRequest<'_>, path: &str, info: &RequestInfo);

    /// Performs a write request with the JSON `body` on behalf of `caller`, the client of an extension. The request goes through
    /// authorization, admission and audit as if that client had sent it itself.
    async fn write_as(
        &self,
        caller: &ExtensionRequest<'_>,
        method: Method,
        path: String,
        body: Bytes,
        undo: Undo,
    ) -> Result<(), Status>;
}

/// Handles paths that the API server itself does not serve. RBAC authorizes them: by resource and namespace below `/apis/GROUP/VERSION`,
/// and by `nonResourceURLs` elsewhere.
#[dyn_async]
pub trait Extension: Send + Sync + 'static {
    /// Returns the URL path that the extension serves. The extension also serves every path below it.
    fn path(&self) -> &'static str;

    /// Starts the extension, and gives it the `Host`, through which it can use parts of the API server. It is called once, before the
    /// server's first write.
    fn start(&self, _host: Arc<dyn Host>) {}

    /// Returns whether [`Self::record`] needs to see this write. The server asks this when its cache has the previous object only in a
    /// converted API version. If no extension needs the write, the server saves reading the unconverted object from the store.
    fn records(&self, _write: &Write<'_>) -> bool {
        false
    }

    /// Returns additional store operations to commit in the same transaction as the given write. It is called for every write, so it must
    /// be cheap.
    fn record(&self, _write: &Write<'_>) -> Vec<Op> {
        Vec::new()
    }

    /// Returns a warning for the client that has deleted the object `name` of this kind.
    fn deletion_warning(&self, _kind: &Kind, _name: &str) -> Option<String> {
        None
    }

    /// Handles a request, and returns the JSON for the response.
    async fn call(&self, request: ExtensionRequest<'_>) -> Result<Value, Status>;

    /// Returns a stream of JSON lines for a `GET` of the extension's path with `watch=true`. The stream ends when the server stops.
    async fn watch(&self) -> Result<BoxStream<'static, Bytes>, Status> {
        Err(Status::method_not_allowed())
    }
}
