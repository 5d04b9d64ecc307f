//! Deletes each PodCertificateRequest some time after its creation, answered or not. A node that still waits then asks again.
//!
//! Upstream: `pkg/controller/certificates/cleaner/pcrcleaner.go`.

use std::sync::Arc;

use api_client::{DeleteOptions, Informer, ObjectKey};
use dyn_async::dyn_async;
use k8s_openapi::api::certificates::v1::PodCertificateRequest;
use k8s_openapi::jiff::SignedDuration;

use crate::context::{Context, Controller, Queue, after, enqueue_on_change, until};
use crate::error::Outcome;
use crate::support::Meta;

const LIFETIME: SignedDuration = SignedDuration::from_mins(15);

pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let requests = context.informer();
    enqueue_on_change(&requests, queue);
    Arc::new(Cleaner { context: context.clone(), queue: queue.clone(), requests })
}

struct Cleaner {
    context: Context,
    queue: Queue,
    requests: Informer<PodCertificateRequest>,
}

#[dyn_async]
impl Controller for Cleaner {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let Some(request) = self.requests.get(key).filter(|request| !request.is_deleting()) else {
            return Ok(());
        };
        let left = until(self.context.now(), after(request.created(), LIFETIME));
        if !left.is_zero() {
            self.queue.add_after(key.clone(), left);
            return Ok(());
        }
        let options = DeleteOptions { uid: request.metadata.uid.clone(), ..DeleteOptions::default() };
        let client = &self.context.client;
        Ok(client.delete::<PodCertificateRequest>(key.namespace(), &key.name, &options).await?)
    }
}
