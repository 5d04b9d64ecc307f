//! Registers each review kind with the pipeline as a virtual resource.

use std::pin::pin;
use std::sync::Arc;

use api_machinery::Status;
use auth::{Authentication, Authorization};
use dyn_async::dyn_async;
use futures::FutureExt;
use serde_json::Value;

use super::Reviews;
use crate::handlers::extension::{VirtualRequest, VirtualResource};

const AUTHENTICATION: &str = "authentication.k8s.io";
const AUTHORIZATION: &str = "authorization.k8s.io";

/// The group, plural and kind of each review resource.
const RESOURCES: [(&str, &str, &str); 6] = [
    (AUTHORIZATION, "subjectaccessreviews", "SubjectAccessReview"),
    (AUTHORIZATION, "selfsubjectaccessreviews", "SelfSubjectAccessReview"),
    (AUTHORIZATION, "localsubjectaccessreviews", "LocalSubjectAccessReview"),
    (AUTHORIZATION, "selfsubjectrulesreviews", "SelfSubjectRulesReview"),
    (AUTHENTICATION, "selfsubjectreviews", "SelfSubjectReview"),
    (AUTHENTICATION, "tokenreviews", "TokenReview"),
];

struct ReviewResource {
    reviews: Reviews,
    group: &'static str,
    plural: &'static str,
    kind: &'static str,
}

/// Returns the virtual resources of all review kinds.
pub(crate) fn review_resources(
    authentication: &Authentication,
    authorization: &Authorization,
) -> Vec<Arc<dyn VirtualResource>> {
    let reviews = Reviews::new(authentication.clone(), authorization.clone());
    let resource = |(group, plural, kind)| -> Arc<dyn VirtualResource> {
        Arc::new(ReviewResource { reviews: reviews.clone(), group, plural, kind })
    };
    RESOURCES.into_iter().map(resource).collect()
}

#[dyn_async]
impl VirtualResource for ReviewResource {
    fn resource(&self) -> (&'static str, &'static str) {
        (self.group, self.plural)
    }

    async fn create(&self, request: VirtualRequest<'_>) -> Result<Value, Status> {
        let mut review = pin!(self.reviews.create(request.user, request.namespace, self.kind, request.object));
        match review.as_mut().now_or_never() {
            Some(outcome) => outcome,
            // It waits for a webhook or an issuer.
            None => flow_control::release_while(review).await,
        }
    }
}
