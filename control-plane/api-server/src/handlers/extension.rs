//! Handlers that are added to the server: virtual resources, which are not stored, and non-resource paths.

use api_machinery::Status;
use async_trait::async_trait;
use auth::UserInfo;
use bytes::Bytes;
use futures::stream::BoxStream;
use http::{HeaderMap, Method};
use serde_json::Value;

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
    pub method: &'a Method,
    /// What follows the extension's path, without slashes around it.
    pub rest: &'a str,
    pub headers: &'a HeaderMap,
    pub body: Bytes,
}

/// Handles paths that are no resources and that the API server itself knows nothing of. Who may call it is RBAC's matter
/// (`nonResourceURLs`).
#[async_trait]
pub trait Extension: Send + Sync + 'static {
    /// The path that it serves, with all below.
    fn path(&self) -> &'static str;

    /// Returns the JSON for the response.
    async fn call(&self, request: ExtensionRequest<'_>) -> Result<Value, Status>;

    /// Returns lines of JSON for `GET` of the path itself with `watch=true`. They end when the server stops.
    async fn watch(&self) -> Result<BoxStream<'static, Bytes>, Status> {
        Err(Status::method_not_allowed())
    }
}
