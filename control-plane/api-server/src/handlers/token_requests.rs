//! Registers `serviceaccounts/token` with the pipeline as a virtual resource.
//!
//! Upstream: `pkg/registry/core/serviceaccount/storage/token.go`.

use api_machinery::versions::DisabledFields;
use api_machinery::{Schema, Status};
use auth::ServiceAccountTokens;
use dyn_async::dyn_async;
use jiff::Timestamp;
use serde_json::Value;

use crate::handlers::extension::{VirtualRequest, VirtualResource};

/// Handles TokenRequests.
pub(crate) struct TokenRequests(pub ServiceAccountTokens);

#[dyn_async]
impl VirtualResource for TokenRequests {
    fn resource(&self) -> (&'static str, &'static str) {
        ("", "serviceaccounts/token")
    }

    async fn create(&self, mut request: VirtualRequest<'_>) -> Result<Value, Status> {
        if let Some(id) = Schema::of(request.features.version()).kind("authentication.k8s.io", "v1", "TokenRequest") {
            DisabledFields::new(id, request.features).drop_from(&mut request.object, None);
        }
        let (namespace, name) = (request.namespace, request.name);
        let created = self.0.create(namespace, name, request.object, Timestamp::now());
        created.await
    }
}
