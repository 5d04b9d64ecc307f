//! Maintains the endpoints of the Service `default/kubernetes`, which are the live masters. The leader reconciles them.
//!
//! The caller reports which masters are alive, and this module must not depend on how that is determined.
//!
//! Upstream: `pkg/controlplane/reconcilers`.

mod objects;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use api_client::{Client, DeleteOptions, ObjectKey, RawEvent, Verb};
use api_machinery::Status;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use health::{Check, FailureStreak};
use k8s_openapi::List;
use k8s_openapi::api::core::v1::Endpoints;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use tokio::sync::watch;

const NAMESPACE: &str = "default";
const NAME: &str = "kubernetes";
const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices\
                      ?labelSelector=kubernetes.io%2Fservice-name%3Dkubernetes";
/// The wait before a write that failed is tried again.
const RETRY: Duration = Duration::from_millis(300);
/// The shortest time between two repairs, so that a client that keeps changing the endpoints causes no hot loop.
const REPAIR_PAUSE: Duration = Duration::from_secs(1);
/// The maximum number of changes that one repair answers.
const BATCH: usize = 1024;

/// The API addresses of the live masters, by name.
pub type LivingMasters = watch::Receiver<BTreeMap<String, SocketAddr>>;

/// Reconciles the Endpoints and EndpointSlices of `default/kubernetes` until the future is dropped. `writes` fails while they cannot be
/// written.
///
/// # Errors
///
/// Fails if a watch cannot be started, or ends.
pub async fn keep(client: Client, mut living: LivingMasters, writes: Check) -> Result<(), Status> {
    let failures = FailureStreak::default();
    let mut changes = changes(&client)?.ready_chunks(BATCH);
    loop {
        let masters = advertised(living.borrow_and_update().values());
        if !masters.is_empty()
            && let Err(status) = write(&client, &masters).await
        {
            failures.fail(format!("cannot update the endpoints of the Service default/kubernetes: {status}"));
            writes.record_causes(failures.lasting_cause());
            tokio::time::sleep(RETRY).await;
            continue;
        }
        failures.clear();
        writes.pass();
        let changed = async {
            tokio::time::sleep(REPAIR_PAUSE).await;
            changes.next().await
        };
        tokio::select! {
            Ok(()) = living.changed() => {}
            batch = changed => if batch.is_none() {
                return Err(Status::service_unavailable("the watch of the endpoints has ended"));
            },
        }
    }
}

/// Returns a stream that yields whenever the Service's Endpoints or EndpointSlices may have changed.
fn changes(client: &Client) -> Result<BoxStream<'static, ()>, Status> {
    let endpoints = client.backend().watch_namespace("", "endpoints", NAMESPACE)?;
    let slices = client.backend().watch_namespace("discovery.k8s.io", "endpointslices", NAMESPACE)?;
    let change = |event: RawEvent| {
        let is_relevant = match event {
            RawEvent::Applied { json } | RawEvent::Deleted { json } => ObjectKey::of_json(&json).name.starts_with(NAME),
            RawEvent::Synced | RawEvent::Restarted => true,
        };
        std::future::ready(is_relevant.then_some(()))
    };
    Ok(stream::select(endpoints, slices).filter_map(change).boxed())
}

/// Returns the masters' addresses that may be published as endpoints, sorted and without duplicates. Loopback and unspecified addresses are
/// left out, because other machines cannot use them.
fn advertised<'a>(masters: impl Iterator<Item = &'a SocketAddr>) -> Vec<SocketAddr> {
    let mut masters: Vec<SocketAddr> = masters.copied().collect();
    masters.retain(|master| !master.ip().is_loopback() && !master.ip().is_unspecified());
    masters.sort();
    masters.dedup();
    masters
}

async fn write(client: &Client, masters: &[SocketAddr]) -> Result<(), Status> {
    write_endpoints(client, masters).await?;
    write_slices(client, masters).await
}

async fn write_endpoints(client: &Client, masters: &[SocketAddr]) -> Result<(), Status> {
    let subsets = Some(objects::subsets(masters));
    match client.get::<Endpoints>(Some(NAMESPACE), NAME).await {
        Ok(held) if held.subsets == subsets => Ok(()),
        Ok(held) => {
            let wanted = Endpoints { subsets, ..held };
            client.update(&wanted).await.map(drop)
        }
        Err(status) if status.is_not_found() => {
            let label = ("endpointslice.kubernetes.io/skip-mirror", "true");
            let made = Endpoints { metadata: objects::metadata(NAME.to_owned(), &[label]), subsets };
            client.create(Some(NAMESPACE), &made).await.map(drop)
        }
        Err(status) => Err(status),
    }
}

async fn write_slices(client: &Client, masters: &[SocketAddr]) -> Result<(), Status> {
    let listed = client.raw(Verb::Get, SLICES.to_owned(), "application/json", Bytes::new()).await?;
    let held: List<EndpointSlice> = serde_json::from_slice(&listed).map_err(Status::internal_error)?;
    let wanted = objects::slices(masters, &held.items);
    for slice in &wanted {
        let same_name = |held: &&EndpointSlice| held.metadata.name == slice.metadata.name;
        match held.items.iter().find(same_name) {
            None => drop(client.create(Some(NAMESPACE), slice).await?),
            Some(held) if held.address_type != slice.address_type => {
                delete(client, &held.metadata).await?;
                client.create(Some(NAMESPACE), slice).await?;
            }
            Some(held) if held.endpoints == slice.endpoints && held.ports == slice.ports => {}
            Some(held) => {
                let metadata = held.metadata.clone();
                let slice = slice.clone();
                client.update(&EndpointSlice { metadata, ..slice }).await?;
            }
        }
    }
    // Last: what is in none of them for a moment could not be reached.
    for left in objects::left_over(&held.items, &wanted) {
        delete(client, &left.metadata).await?;
    }
    Ok(())
}

async fn delete(client: &Client, slice: &ObjectMeta) -> Result<(), Status> {
    let name = slice.name.as_deref().unwrap_or_default();
    let options = DeleteOptions::default();
    match client.delete::<EndpointSlice>(Some(NAMESPACE), name, &options).await {
        Err(status) if status.is_not_found() => Ok(()),
        response => response,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api_client::{Backend, Call, User, WatchStream};
    use dyn_async::dyn_async;

    use super::*;

    struct Rejecting;

    #[dyn_async]
    impl Backend for Rejecting {
        async fn call(&self, _: Call) -> Result<Bytes, Status> {
            Err(Status::internal_error("rejected"))
        }

        fn watch(&self, _: &str, _: &str) -> Result<WatchStream, Status> {
            Ok(stream::pending().boxed())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn endpoints_that_cannot_be_written_fail_a_health_check() {
        let writes = health::Health::default().check("writes", "");
        let living = watch::Sender::new(BTreeMap::from([("a".to_owned(), SocketAddr::from(([192, 0, 2, 1], 6443)))]));
        let client = Client::new(Arc::new(Rejecting), User::api_server());
        tokio::spawn(keep(client, living.subscribe(), writes.clone()));
        tokio::time::sleep(2 * FailureStreak::REPORTED_AFTER).await;
        assert!(!writes.passes());
        living.send_modify(BTreeMap::clear);
        tokio::time::sleep(2 * RETRY).await;
        assert!(writes.passes());
    }

    #[test]
    fn only_master_addresses_usable_by_other_machines_are_published_as_endpoints() {
        let check = |masters: &[&str], expect: &[&str]| {
            let parse = |text: &&str| text.parse::<SocketAddr>().expect("an address");
            let masters: Vec<SocketAddr> = masters.iter().map(parse).collect();
            let expect: Vec<SocketAddr> = expect.iter().map(parse).collect();
            assert_eq!(advertised(masters.iter()), expect);
        };
        check(&["127.0.0.1:6443", "0.0.0.0:6443", "[::1]:6443"], &[]);
        check(&["10.0.0.2:6443", "10.0.0.1:6443", "10.0.0.2:6443"], &["10.0.0.1:6443", "10.0.0.2:6443"]);
        check(&["10.0.0.1:7443", "10.0.0.1:6443"], &["10.0.0.1:6443", "10.0.0.1:7443"]);
    }
}
