//! The data that matching a write needs to look up. Each item is looked up lazily, and at most once per write.

use std::sync::{Arc, OnceLock};

use api_client::ObjectReader;
use api_machinery::Status;
use serde_json::Value;

use crate::interfaces::{Attributes, ObjectInterfaces, ResourceMapping};

/// The data that is looked up to match one write against webhooks and policies: its equivalent resources and its Namespace. Each is looked
/// up at most once.
pub(crate) struct Lookups<'a> {
    reader: &'a dyn ObjectReader,
    interfaces: &'a dyn ObjectInterfaces,
    equivalents: OnceLock<Vec<ResourceMapping>>,
    namespace: tokio::sync::OnceCell<Arc<Value>>,
}

impl<'a> Lookups<'a> {
    pub fn new(reader: &'a dyn ObjectReader, interfaces: &'a dyn ObjectInterfaces) -> Self {
        Self { reader, interfaces, equivalents: OnceLock::new(), namespace: tokio::sync::OnceCell::new() }
    }

    /// Returns the resources that are equivalent to the one being written, which are the same resource in other API groups or versions.
    pub fn equivalents(&self, write: &Attributes) -> &[ResourceMapping] {
        self.equivalents.get_or_init(|| {
            let (group, resource) = (&write.group, &write.resource);
            self.interfaces.equivalents(group, resource, &write.subresource)
        })
    }

    /// Returns the Namespace object of the write.
    ///
    /// # Errors
    ///
    /// Returns 404 if the namespace does not exist.
    pub async fn namespace(&self, write: &Attributes) -> Result<&Arc<Value>, Status> {
        let find = async || {
            let name = &write.namespace;
            if let Some(found) = self.reader.get("", "namespaces", "", name) {
                return Ok(found);
            }
            // The cache may be behind.
            let found = self.reader.get_latest("", "namespaces", "", name).await?;
            found.ok_or_else(|| Status::not_found("", "namespaces", name))
        };
        self.namespace.get_or_try_init(find).await
    }

    /// Returns the Namespace object of the request's namespace, which CEL expressions can read. Returns `None` if the request is for a
    /// cluster-scoped object, including a Namespace itself.
    ///
    /// # Errors
    ///
    /// Returns 404 if the namespace does not exist.
    pub async fn own_namespace(&self, write: &Attributes) -> Result<Option<Arc<Value>>, Status> {
        let is_namespace = write.group.is_empty() && write.resource == "namespaces";
        if write.namespace.is_empty() || is_namespace {
            Ok(None)
        } else {
            self.namespace(write).await.cloned().map(Some)
        }
    }
}
