//! Finds and writes the EndpointSlices that one controller manages. The slices of a Service are found by their labels.

use std::sync::Arc;

use api_client::{Change, Client, DeleteOptions, Informer, Kind, ObjectKey, is_not_found};
use k8s_openapi::api::discovery::v1::EndpointSlice;

use super::allocation::Actions;
use super::slices::{MANAGED_BY, SERVICE_NAME};
use crate::context::Context;
use crate::error::Outcome;
use crate::support::{Batcher, Expectations, Meta, Selector, is_namespace_terminating, route_dependents};

/// The name of the index of EndpointSlices by manager, namespace and Service.
const BY_SERVICE: &str = "by manager and service";

pub(super) struct ManagedSlices {
    /// The name of the controller that manages these EndpointSlices, which is the value of their label [`MANAGED_BY`].
    manager: &'static str,
    client: Client,
    slices: Informer<EndpointSlice>,
    expectations: Arc<Expectations>,
}

/// Returns the manager of an EndpointSlice and the key of its Service, both from the slice's labels. Returns `None` if either label is
/// missing.
fn labelled(slice: &EndpointSlice) -> Option<(&str, ObjectKey)> {
    let labels = slice.labels();
    let service = ObjectKey::new(slice.namespace(), labels.get(SERVICE_NAME)?);
    Some((labels.get(MANAGED_BY)?, service))
}

impl ManagedSlices {
    /// Creates the accessor for the EndpointSlices that `manager` manages, and queues a slice's Service whenever the slice changes. `O` is
    /// the kind that owns the slices.
    pub(super) fn new<O: Kind>(context: &Context, queue: &Batcher, manager: &'static str) -> Self {
        let expectations = Expectations::new(queue.queue());
        // Slices are never adopted.
        route_dependents::<O, EndpointSlice>(context, queue, expectations.clone(), |_| Selector::new(None));
        let slices = context.informer::<EndpointSlice>();
        slices.add_index(BY_SERVICE, |slice| {
            Vec::from_iter(labelled(slice).map(|(by, service)| format!("{by}/{service}")))
        });
        // Proxies go by the labels, also if the slice has lost its owner, as after a restore from a backup.
        let queue = queue.clone();
        slices.on_change(move |change| {
            if let Change::Applied { old, new } = change
                && old.as_deref().and_then(labelled) != labelled(new)
                && let Some((_, service)) = labelled(new).filter(|(by, _)| *by == manager)
            {
                queue.add(service);
            }
        });
        Self { manager, client: context.client.clone(), slices, expectations }
    }

    /// Returns the EndpointSlices that this controller manages for a Service. Returns `None` while the informer does not yet show a slice
    /// that the controller has created. When that slice arrives, the Service is queued again.
    pub(super) fn of(&self, service: &ObjectKey) -> Option<Vec<EndpointSlice>> {
        self.expectations.satisfied(service).then(|| {
            let value = format!("{}/{service}", self.manager);
            let found = self.slices.by_index(BY_SERVICE, &value);
            found.into_iter().map(Arc::unwrap_or_clone).collect()
        })
    }

    pub(super) fn forget(&self, service: &ObjectKey) {
        self.expectations.forget(service);
    }

    pub(super) async fn write(&self, service: &ObjectKey, actions: Actions) -> Outcome {
        let (client, namespace) = (&self.client, service.namespace());
        for slice in &actions.create {
            self.expectations.expect_creations(service, 1);
            if let Err(status) = client.post::<EndpointSlice>(namespace, "", "", slice).await {
                self.expectations.creation_observed(service);
                return if is_namespace_terminating(&status) { Ok(()) } else { Err(status.into()) };
            }
        }
        for slice in &actions.update {
            client.replace(slice, "").await?;
        }
        let options = DeleteOptions::default();
        for slice in &actions.delete {
            let deleted = client.delete::<EndpointSlice>(namespace, slice.name(), &options);
            match deleted.await {
                Err(status) if !is_not_found(&status) => return Err(status.into()),
                _ => {}
            }
        }
        Ok(())
    }
}
