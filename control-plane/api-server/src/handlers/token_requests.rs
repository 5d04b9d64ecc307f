//! Registers `serviceaccounts/token` with the pipeline as a virtual resource.
//!
//! Upstream: `pkg/registry/core/serviceaccount/storage/token.go`.

use api_machinery::Status;
use async_trait::async_trait;
use auth::ServiceAccountTokens;
use jiff::Timestamp;
use serde_json::Value;

use crate::handlers::extension::{VirtualRequest, VirtualResource};

/// Handles TokenRequests.
pub(crate) struct TokenRequests(pub ServiceAccountTokens);

#[async_trait]
impl VirtualResource for TokenRequests {
    fn resource(&self) -> (&'static str, &'static str) {
        ("", "serviceaccounts/token")
    }

    async fn create(&self, request: VirtualRequest<'_>) -> Result<Value, Status> {
        let (namespace, name) = (request.namespace, request.name);
        let created = self
            .0
            .create(namespace, name, request.object, Timestamp::now());
        created.await
    }
}
