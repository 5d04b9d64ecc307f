//! Implements `Host`, the interface through which extensions use the API server.

use std::sync::Arc;

use api_client::{Backend, ObjectReader};
use api_machinery::{Kind, Status};
use auth::{RequestInfo, UserInfo};
use bytes::Bytes;
use dyn_async::dyn_async;
use http::header::{CONTENT_TYPE, HeaderName, USER_AGENT};
use http::{HeaderMap, Method, StatusCode};

use crate::audit::Received;
use crate::endpoints::body::{RequestBody, ResponseBody};
use crate::endpoints::origin::Undo;
use crate::endpoints::{JSON, Request, Response};
use crate::handlers::Core;
use crate::handlers::extension::{ExtensionRequest, Host};
use crate::proxy::succeeded;
use crate::storage::store::Store;

pub(crate) struct ExtensionHost {
    pub core: Arc<Core>,
    pub backend: Arc<dyn Backend>,
    pub reader: Arc<dyn ObjectReader>,
}

/// Returns whether a header identifies the caller, for impersonation or for the audit log.
fn describes_caller(name: &HeaderName) -> bool {
    name == USER_AGENT || name == "x-forwarded-for" || name.as_str().starts_with("impersonate-")
}

/// The user whose credentials the request had, before any impersonation.
fn authenticated(caller: &ExtensionRequest<'_>) -> Arc<UserInfo> {
    let impersonator = caller.origin.impersonator.clone();
    impersonator.unwrap_or_else(|| Arc::new(caller.user.clone()))
}

/// Returns the sort key that decides between kinds with the same name. The lower key wins: built-in kinds come before custom ones, and the
/// core API group before other groups.
fn priority(kind: &Kind) -> (bool, bool) {
    (kind.is_custom(), !kind.group.is_empty())
}

#[dyn_async]
impl Host for ExtensionHost {
    fn store(&self) -> &dyn Store {
        self.core.store.as_ref()
    }

    fn backend(&self) -> Arc<dyn Backend> {
        self.backend.clone()
    }

    fn reader(&self) -> &dyn ObjectReader {
        self.reader.as_ref()
    }

    fn find_kind(&self, test: &dyn Fn(&Kind) -> bool) -> Option<Arc<Kind>> {
        let served = self.core.registry.snapshot();
        let found = served.table.iter().filter(|kind| test(kind));
        found.min_by_key(|kind| priority(kind)).cloned()
    }

    fn kinds(&self) -> Vec<Arc<Kind>> {
        let mut all = Vec::from_iter(self.core.registry.snapshot().table.iter().cloned());
        all.sort_by_key(|kind| priority(kind));
        all
    }

    fn count(&self, group: &str, plural: &str) -> usize {
        let resource = self.core.registry.preferred(group, plural);
        resource.and_then(|resource| Some(resource.source()?.len())).unwrap_or(0)
    }

    async fn allows(&self, caller: &ExtensionRequest<'_>, info: &RequestInfo) -> bool {
        // Impersonation may be limited to some verbs and resources.
        if let Some(user) = &caller.origin.impersonator
            && self.core.impersonation.impersonate(user, caller.headers, info).await.is_err()
        {
            return false;
        }
        self.core.authorizer.authorize_async(caller.user, info).await.is_allowed()
    }

    fn audit_read(&self, caller: &ExtensionRequest<'_>, path: &str, info: &RequestInfo) {
        let received =
            Received { path, query: "", headers: caller.headers, remote: caller.origin.remote, in_process: false };
        let audit = self.core.audit.as_ref();
        let user = authenticated(caller);
        if let Some(mut record) = audit.and_then(|audit| audit.begin(Some(&user), info, &received)) {
            if caller.origin.impersonator.is_some() {
                record.set_impersonated_user(caller.user);
            }
            let response = Response::new(StatusCode::OK, JSON, ResponseBody::default());
            record.conclude(&mut Ok(response), false, self.core.settings.features);
        }
    }

    async fn write_as(
        &self,
        caller: &ExtensionRequest<'_>,
        method: Method,
        path: String,
        body: Bytes,
        undo: Undo,
    ) -> Result<(), Status> {
        let described = caller.headers.iter().filter(|(name, _)| describes_caller(name));
        let mut headers = HeaderMap::from_iter(described.map(|(name, value)| (name.clone(), value.clone())));
        headers.insert(CONTENT_TYPE, JSON);
        let request = Request {
            method,
            path,
            query: if undo.is_dry_run { "dryRun=All" } else { "" }.to_owned(),
            headers,
            body: RequestBody::Ready(body),
            peer: None,
            remote: caller.origin.remote,
            connection: None,
            user: Some(authenticated(caller)),
            fence: None,
            upgrade: None,
            undo: Some(Arc::new(undo)),
            is_bootstrap: false,
        };
        succeeded(self.core.handle(request).await?).await.map(drop)
    }
}
