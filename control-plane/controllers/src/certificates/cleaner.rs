//! Deletes certificate requests that are finished, or that nobody acted on.
//!
//! Upstream: `pkg/controller/certificates/cleaner`.

use std::sync::Arc;

use api_client::{DeleteOptions, Informer, ObjectKey, is_not_found};
use dyn_async::dyn_async;
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use super::is_issued;
use crate::context::{Context, Controller, Queue, after, enqueue_on_change, until};
use crate::error::Outcome;
use crate::support::Meta;

const DECIDED_EXPIRATION: SignedDuration = SignedDuration::from_secs(3600);
const PENDING: SignedDuration = SignedDuration::from_secs(24 * 3600);

pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let requests = context.informer::<CertificateSigningRequest>();
    enqueue_on_change(&requests, queue);
    Arc::new(CsrCleaner { context: context.clone(), queue: queue.clone(), requests })
}

struct CsrCleaner {
    context: Context,
    queue: Queue,
    requests: Informer<CertificateSigningRequest>,
}

#[dyn_async]
impl Controller for CsrCleaner {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let Some(request) = self.requests.get(key) else {
            return Ok(());
        };
        let now = self.context.now();
        let Some(at) = expiry(&request) else {
            return Ok(());
        };
        if at > now {
            self.queue.add_after(key.clone(), until(now, at));
            return Ok(());
        }
        let options = DeleteOptions { uid: request.metadata.uid.clone(), ..DeleteOptions::default() };
        match self.context.client.delete::<CertificateSigningRequest>(None, &key.name, &options).await {
            Err(status) if !is_not_found(&status) => Err(status.into()),
            _ => Ok(()),
        }
    }
}

/// Returns the time at which a CertificateSigningRequest is to be deleted. That is an hour after it was issued, was denied or failed, or
/// after it has waited a day for an approver or a signer. Returns `None` if all its conditions have types other than `Approved`, `Denied`
/// and `Failed`.
fn expiry(request: &CertificateSigningRequest) -> Option<Timestamp> {
    let conditions = request.status.as_ref().and_then(|s| s.conditions.as_deref());
    let conditions = conditions.unwrap_or_default();
    if conditions.is_empty() {
        return Some(after(request.created(), PENDING));
    }
    let ends = conditions.iter().filter_map(|condition| {
        let kept = match condition.type_.as_str() {
            "Approved" if !is_issued(request) => PENDING,
            "Approved" | "Denied" | "Failed" => DECIDED_EXPIRATION,
            _ => return None,
        };
        Some(after(condition.last_update_time.as_ref()?.0, kept))
    });
    ends.min()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn issued_denied_or_failed_csrs_are_deleted_sooner_than_pending_ones() {
        // The request's conditions, all of 02:00, its certificate, and when it goes.
        for (kinds, certificate, expected) in [
            (&[][..], "", Some("2026-01-02T00:00:00Z")),
            (&["Approved"], "eA==", Some("2026-01-01T03:00:00Z")),
            (&["Approved"], "", Some("2026-01-02T02:00:00Z")),
            (&["Approved", "Failed"], "", Some("2026-01-01T03:00:00Z")),
            (&["Denied"], "", Some("2026-01-01T03:00:00Z")),
            (&["InReview"], "", None),
        ] {
            let condition = |kind| json!({"type": kind, "status": "True", "lastUpdateTime": "2026-01-01T02:00:00Z"});
            let conditions = Vec::from_iter(kinds.iter().map(condition));
            let request: CertificateSigningRequest = serde_json::from_value(json!({
                "metadata": {"creationTimestamp": "2026-01-01T00:00:00Z"},
                "spec": {"request": "", "signerName": "x"},
                "status": {"conditions": conditions, "certificate": certificate}}))
            .expect("a request");
            let found = expiry(&request).map(|at| at.to_string());
            assert_eq!(found.as_deref(), expected, "{kinds:?}");
        }
    }
}
