//! Test fixtures for admission plugins.

use std::sync::Arc;

use api_client::fake::Objects;
use api_machinery::{Status, StrictError};
use auth::Authorization;
use dialer::Dialer;
use dyn_async::dyn_async;
use features::Features;
use serde_json::Value;

use crate::{AdmissionContext, GroupVersionKind, ObjectInterfaces, ResourceMapping, WebhookServers};

/// Builds the context for admission plugins in tests, backed by an in-memory map of objects.
pub(crate) fn admission_context(objects: &Arc<Objects>) -> AdmissionContext {
    AdmissionContext {
        reader: objects.clone(),
        authorization: Authorization::new(objects.clone(), Features::NEWEST),
        default_tolerations: Default::default(),
        options: Default::default(),
        interfaces: Arc::new(NoResources),
        webhook_servers: Arc::new(WebhookServers::new(Arc::new(Dialer::new(objects.clone())), Features::NEWEST)),
    }
}

/// A stub of the API server for tests, in which no resource is served.
struct NoResources;

#[dyn_async]
impl ObjectInterfaces for NoResources {
    fn equivalents(&self, _: &str, _: &str, _: &str) -> Vec<ResourceMapping> {
        Vec::new()
    }

    async fn convert(&self, _: Value, _: &ResourceMapping, _: &ResourceMapping) -> Result<Value, Status> {
        Err(Status::no_such_path())
    }

    async fn convert_stored(&self, _: Value, _: &ResourceMapping) -> Result<Value, Status> {
        Err(Status::no_such_path())
    }

    fn definition(&self, _: &ResourceMapping) -> Option<api_machinery::Text> {
        None
    }

    fn complete(&self, _: &ResourceMapping, _: &mut Value) -> Result<Vec<StrictError>, Status> {
        Err(Status::no_such_path())
    }

    fn merge(&self, _: &ResourceMapping, _: &Value, _: Value) -> Result<Value, String> {
        Err(Status::no_such_path().message)
    }

    fn resource_of(&self, _: &GroupVersionKind) -> Option<(ResourceMapping, bool)> {
        None
    }
}
