//! Conversion of custom resources by their CRD's webhook: many objects in one call.
//!
//! Upstream: `staging/src/k8s.io/apiextensions-apiserver/pkg/apiserver/conversion`.

use std::sync::Arc;
use std::time::Duration;

use admission::{WebhookServer, WebhookServers};
use api_machinery::{ObjectExt, Reason, Status, parse_json};
use health::LastFailure;
use serde_json::Value;
use structural::{ConversionReview, Version};

/// The timeout for one call to a conversion webhook, which is the same as in Kubernetes.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The client of one conversion webhook.
pub(crate) struct Converter {
    /// `spec.conversion.webhook` of the CRD.
    webhook: Arc<Value>,
    server: Arc<WebhookServer>,
    /// Set only by calls that get no review back. A webhook that rejects an object works.
    pub last_failure: LastFailure,
}

impl Converter {
    pub fn new(webhook: Arc<Value>, servers: &WebhookServers) -> Self {
        Self { server: servers.at(&webhook["clientConfig"]), webhook, last_failure: LastFailure::default() }
    }

    /// Keeps the last failure from expiring if the server still cannot be reached.
    pub async fn renew_failure(self: Arc<Self>) {
        self.server.renew_failure(&self.last_failure).await;
    }

    /// Converts objects to the version `wanted`, keeping their order. Objects already in that version are not sent to the webhook.
    ///
    /// # Errors
    ///
    /// Returns 500 if the webhook does not respond or returns different objects.
    pub async fn convert(&self, objects: Vec<Value>, wanted: &Version) -> Result<Vec<Value>, Status> {
        let is_other = |object: &Value| object.api_version() != &*wanted.api_version;
        let others: Vec<Value> = objects.iter().filter(|o| is_other(o)).cloned().collect();
        if others.is_empty() {
            return Ok(objects);
        }
        let uid = api_machinery::new_uid();
        let review = ConversionReview::new(&self.webhook, uid, &others, &wanted.api_version);
        let converted = self.ask(&review).await;
        let converted = converted.map_err(|why| Status::new(500, Reason::Unknown, why))?;
        let mut converted = converted.into_iter();
        let take = |object: Value| {
            if is_other(&object) { converted.next().unwrap_or(object) } else { object }
        };
        Ok(objects.into_iter().map(take).collect())
    }

    async fn ask(&self, review: &ConversionReview<'_>) -> Result<Vec<Value>, String> {
        let body = review.request().to_string().into();
        let lost = |why: String| {
            let cause = format!("{} failed: {why}", review.name());
            self.last_failure.set(cause.clone());
            cause
        };
        let reply = flow_control::release_while(Box::pin(self.server.post(body, CALL_TIMEOUT))).await;
        let reply = reply.map_err(|error| lost(error.to_string()))?;
        // It may hold as many values as a request.
        let response = parse_json(&reply.body).map_err(|error| lost(error.to_string()))?;
        self.last_failure.clear();
        review.read(response.value)
    }
}
