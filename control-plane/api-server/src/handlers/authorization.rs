//! Authorizes requests, and converts a denial into upstream's 403 response.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/endpoints/filters/authorization.go`.

use api_machinery::{DeniedRequest, Status};
use auth::{Decision, RequestInfo, UserInfo};

use crate::handlers::Core;

impl Core {
    /// Authorizes a request.
    ///
    /// # Errors
    ///
    /// Returns 403 if the user is not allowed to make it.
    pub fn authorize(&self, user: &UserInfo, info: &RequestInfo) -> Result<(), Status> {
        require(&self.authorizer.authorize(user, info), user, info)
    }
}

/// Converts an authorizer's decision into a result.
///
/// # Errors
///
/// Returns 403 unless the decision is to allow.
pub(crate) fn require(decision: &Decision, user: &UserInfo, info: &RequestInfo) -> Result<(), Status> {
    if decision.is_allowed() {
        return Ok(());
    }
    let denied = DeniedRequest {
        user: &user.name,
        verb: info.verb,
        group: &info.group,
        resource: &info.resource,
        subresource: &info.subresource,
        namespace: &info.namespace,
        name: &info.name,
        path: &info.path,
    };
    Err(Status::access_denied(&denied, &decision.reason))
}
