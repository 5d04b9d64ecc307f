//! The ServiceCIDR controller: marks which ServiceCIDRs are ready to allocate addresses, and keeps a deleted one while it contains
//! addresses in use that no other contains.
//!
//! Upstream: `pkg/controller/servicecidrs`.

use std::net::IpAddr;
use std::sync::Arc;

use api_client::{Change, EventType, Informer, ObjectKey, Patch, is_not_found};
use dyn_async::dyn_async;
use k8s_openapi::api::networking::v1::{IPAddress, ServiceCIDR};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::SignedDuration;
use serde_json::json;

use crate::context::{Context, Controller, Queue, until};
use crate::error::Outcome;
use crate::options::AddressBlock;
use crate::support::Meta;

const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";
/// The grace period in which every API server learns that no more addresses may be allocated from a deleted range.
const DELETION_GRACE: SignedDuration = SignedDuration::from_secs(10);

pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let ranges = context.informer::<ServiceCIDR>();
    let addresses = context.informer::<IPAddress>();
    let (keys, all) = (queue.clone(), ranges.clone());
    ranges.on_change(move |change| {
        keys.add(ObjectKey::of(change.object().as_ref()));
        // A range that came or went may decide about a deleted one.
        if !matches!(change, Change::Applied { old: Some(_), .. }) {
            add_deleted(&all, &keys, |_| true);
        }
    });
    let (keys, all) = (queue.clone(), ranges.clone());
    addresses.on_change(move |change| {
        if !matches!(change, Change::Applied { old: Some(_), .. })
            && let Some(address) = allocated(change.object())
        {
            add_deleted(&all, &keys, |range| contains(range, address));
        }
    });
    Arc::new(ServiceCidrs { context: context.clone(), queue: queue.clone(), ranges, addresses })
}

fn add_deleted(all: &Informer<ServiceCIDR>, queue: &Queue, concerns: impl Fn(&ServiceCIDR) -> bool) {
    for range in all.list() {
        if range.is_deleting() && concerns(&range) {
            queue.add(ObjectKey::of(range.as_ref()));
        }
    }
}

struct ServiceCidrs {
    context: Context,
    queue: Queue,
    ranges: Informer<ServiceCIDR>,
    addresses: Informer<IPAddress>,
}

#[dyn_async]
impl Controller for ServiceCidrs {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let Some(range) = self.ranges.get(key) else {
            return Ok(());
        };
        if !range.is_deleting() {
            self.set_finalizer(&range, true).await?;
            let ready = self.set_ready(&range, "True", "", "Kubernetes Service CIDR is ready");
            return ready.await.inspect_err(|_| {
                let message = "The ServiceCIDR Status can not be set to Ready=True";
                let (recorder, reason) = (&self.context.recorder, "KubernetesServiceCIDRError");
                recorder.record(&range, EventType::Warning, reason, message);
            });
        }
        let addresses = self.addresses.list();
        let used = addresses.iter().filter_map(|address| allocated(address));
        if !can_go(&range, &self.ranges.list(), used) {
            let message = "There are still IPAddresses referencing the ServiceCIDR, please remove them or create a new ServiceCIDR";
            return self.set_ready(&range, "False", "Terminating", message).await;
        }
        let (now, deleted) = (self.context.now(), &range.metadata.deletion_timestamp);
        let at = deleted.as_ref().map_or(now, |deleted| deleted.0 + DELETION_GRACE);
        if at > now {
            self.queue.add_after(key.clone(), until(now, at));
            return Ok(());
        }
        self.set_finalizer(&range, false).await
    }
}

impl ServiceCidrs {
    async fn set_finalizer(&self, range: &ServiceCIDR, wanted: bool) -> Outcome {
        if range.has_finalizer(FINALIZER) == wanted {
            return Ok(());
        }
        let field = if wanted { "finalizers" } else { "$deleteFromPrimitiveList/finalizers" };
        let patch = json!({"metadata": {"uid": range.uid(), field: [FINALIZER]}});
        self.patch(range, "", Patch::Strategic(patch)).await
    }

    async fn set_ready(&self, range: &ServiceCIDR, status: &str, reason: &str, message: &str) -> Outcome {
        let mut conditions = range.status.iter().flat_map(|s| s.conditions.iter().flatten());
        let same = |c: &Condition| c.status == status && c.reason == reason && c.message == message;
        if conditions.any(|c| c.type_ == "Ready" && same(c)) {
            return Ok(());
        }
        let ready = json!({"type": "Ready", "status": status, "reason": reason, "message": message,
            "lastTransitionTime": Time(self.context.now())});
        let object = json!({"apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR",
            "metadata": {"name": range.name()}, "status": {"conditions": [ready]}});
        let manager = "service-cidr-controller";
        self.patch(range, "status", Patch::Apply { manager, object }).await
    }

    async fn patch(&self, range: &ServiceCIDR, subresource: &str, patch: Patch) -> Outcome {
        let client = &self.context.client;
        match client.patch::<ServiceCIDR>(None, range.name(), subresource, &patch).await {
            Err(status) if !is_not_found(&status) => Err(status.into()),
            _ => Ok(()),
        }
    }
}

/// Returns the IP address that an IPAddress object names, if it was allocated to a Service.
fn allocated(address: &IPAddress) -> Option<IpAddr> {
    let by = address.labels().get("ipaddress.kubernetes.io/managed-by");
    by.filter(|by| *by == "ipallocator.k8s.io")?;
    address.name().parse().ok()
}

fn blocks(range: &ServiceCIDR) -> impl Iterator<Item = AddressBlock> {
    let texts = range.spec.iter().filter_map(|s| s.cidrs.as_ref()).flatten();
    texts.filter_map(|text| text.parse().ok())
}

/// Returns whether a Service can have this address from the range. That excludes the first address of a block, and the last address of an
/// IPv4 block.
fn contains(range: &ServiceCIDR, address: IpAddr) -> bool {
    blocks(range).any(|block| {
        let (span, number) = (block.span(), AddressBlock::number(address));
        let is_broadcast = address.is_ipv4() && number == span.1;
        block.contains(address) && number != span.0 && !is_broadcast
    })
}

/// Returns whether the ServiceCIDR can be deleted, because every address in use that it contains is also in another ServiceCIDR.
fn can_go(range: &ServiceCIDR, all: &[Arc<ServiceCIDR>], mut used: impl Iterator<Item = IpAddr>) -> bool {
    let others = || all.iter().filter(|other| other.name() != range.name());
    let is_covered = |block: AddressBlock| {
        let mut held = others().flat_map(|other| blocks(other));
        held.any(|other| other.prefix <= block.prefix && other.contains(block.address))
    };
    blocks(range).all(is_covered)
        || !used.any(|address| contains(range, address) && !others().any(|other| contains(other, address)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_service_cidr_can_be_deleted_when_other_ranges_cover_its_used_addresses() {
        let range = |name: &str, cidr: &str| -> Arc<ServiceCIDR> {
            let value = json!({"metadata": {"name": name}, "spec": {"cidrs": [cidr]}});
            Arc::new(serde_json::from_value(value).expect("a range"))
        };
        let check = |others: &[&str], used: &[&str], expect| {
            let mut all = vec![range("this", "10.1.0.0/24")];
            all.extend(others.iter().map(|cidr| range(cidr, cidr)));
            let used = used.iter().map(|a| a.parse().expect("an address"));
            assert_eq!(can_go(&all[0], &all, used), expect, "{others:?}");
        };
        check(&[], &[], true);
        check(&[], &["10.1.0.7"], false);
        check(&[], &["10.2.0.7"], true);
        check(&["10.1.0.0/16"], &["10.1.0.7"], true);
        check(&["10.1.0.0/28"], &["10.1.0.7"], true);
        check(&["10.1.0.0/28"], &["10.1.0.7", "10.1.0.70"], false);
        check(&["10.1.0.0/28"], &["10.1.0.15"], false);
        check(&["10.1.0.16/28"], &["10.1.0.16"], false);
        check(&[], &["10.1.0.0", "10.1.0.255"], true);
    }
}
