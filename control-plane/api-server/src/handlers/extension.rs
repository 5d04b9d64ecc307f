//! Handlers that are added to the server: virtual resources, which are not stored, and extensions with paths of their own.

use std::sync::Arc;

use api_client::{Backend, ObjectReader};
use api_machinery::{Kind, Status};
use async_trait::async_trait;
use auth::{RequestInfo, UserInfo};
use bytes::Bytes;
use futures::stream::BoxStream;
use http::{HeaderMap, Method};
use serde_json::Value;

use crate::endpoints::origin::{Origin, Undo};
use crate::storage::store::{Op, Store};

/// One request to a kind that is asked and not stored, or to a subresource that creates (`serviceaccounts/token`).
#[derive(Debug)]
pub struct VirtualRequest<'a> {
    pub user: &'a UserInfo,
    /// Empty for cluster-scoped kinds.
    pub namespace: &'a str,
    /// Of the object whose subresource this is; else empty.
    pub name: &'a str,
    /// The body: checked against its type and defaulted.
    pub object: Value,
    pub dry_run: bool,
}

/// Handles creates of a kind that is not stored.
#[async_trait]
pub trait VirtualResource: Send + Sync + 'static {
    /// Group of the URL, and plural (with the subresource behind a slash): `("", "serviceaccounts/token")`.
    fn resource(&self) -> (&'static str, &'static str);

    /// Returns the object for the response.
    async fn create(&self, request: VirtualRequest<'_>) -> Result<Value, Status>;
}

/// One request for a path of an [`Extension`].
#[derive(Debug)]
pub struct ExtensionRequest<'a> {
    pub user: &'a UserInfo,
    pub origin: &'a Origin,
    pub info: &'a RequestInfo,
    pub method: &'a Method,
    /// Raw, without the question mark.
    pub query: &'a str,
    /// What follows the extension's path, without slashes around it.
    pub rest: &'a str,
    pub headers: &'a HeaderMap,
    pub body: Bytes,
}

/// A write of one object, just before its transaction.
pub struct Write<'a> {
    pub user: &'a UserInfo,
    pub origin: &'a Origin,
    /// The request, which may name a collection or another object.
    pub info: &'a RequestInfo,
    pub headers: &'a HeaderMap,
    pub kind: &'a Kind,
    /// The object's JSON in its storage version; none if it is created.
    pub before: Option<&'a [u8]>,
    /// None if it is removed.
    pub after: Option<&'a [u8]>,
}

/// What an [`Extension`] may use of the server.
#[async_trait]
pub trait Host: Send + Sync + 'static {
    /// It encrypts and decrypts as it does for the server.
    fn store(&self) -> &dyn Store;

    fn backend(&self) -> Arc<dyn Backend>;

    fn reader(&self) -> &dyn ObjectReader;

    /// A served kind that passes `test`. The core group goes before other built-in kinds, and these before custom ones.
    fn find_kind(&self, test: &dyn Fn(&Kind) -> bool) -> Option<Arc<Kind>>;

    /// All served kinds, in the order of [`Self::find_kind`].
    fn kinds(&self) -> Vec<Arc<Kind>>;

    /// The number of a resource's objects.
    fn count(&self, group: &str, plural: &str) -> usize;

    /// Whether the caller of an extension would be authorized for another request.
    async fn allows(&self, caller: &ExtensionRequest<'_>, info: &RequestInfo) -> bool;

    /// Records in the audit log that the caller of an extension has read the object at `path`.
    fn audit_read(&self, caller: &ExtensionRequest<'_>, path: &str, info: &RequestInfo);

    /// Sends JSON through authorization, admission and audit, as if the caller of an extension had sent it.
    async fn write_as(
        &self,
        caller: &ExtensionRequest<'_>,
        method: Method,
        path: String,
        body: Bytes,
        undo: Undo,
    ) -> Result<(), Status>;
}

/// Handles paths that the API server itself knows nothing of. RBAC decides who may call them: below `/apis/GROUP/VERSION` by
/// resource and namespace, elsewhere by `nonResourceURLs`.
#[async_trait]
pub trait Extension: Send + Sync + 'static {
    /// The path that it serves, with all below.
    fn path(&self) -> &'static str;

    /// Called once, before the server's first write.
    fn start(&self, _host: Arc<dyn Host>) {}

    /// Whether [`Self::record`] has a use for a write. It is asked before the earlier object is read from the store, where the cache
    /// has only a converted one.
    fn records(&self, _write: &Write<'_>) -> bool {
        false
    }

    /// Operations that join the transaction of a write. Every write calls this, so it must be cheap.
    fn record(&self, _write: &Write<'_>) -> Vec<Op> {
        Vec::new()
    }

    /// Returns the JSON for the response.
    async fn call(&self, request: ExtensionRequest<'_>) -> Result<Value, Status>;

    /// Returns lines of JSON for `GET` of the path itself with `watch=true`. They end when the server stops.
    async fn watch(&self) -> Result<BoxStream<'static, Bytes>, Status> {
        Err(Status::method_not_allowed())
    }
}
