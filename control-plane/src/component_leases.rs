//! The Lease objects that show tools which master runs the scheduler and the controllers, as upstream's components write them.
//!
//! They only mirror leadership, which the store decides. This module must not know how leadership is won.
//!
//! Upstream: `staging/src/k8s.io/client-go/tools/leaderelection`.

use std::sync::Arc;
use std::time::Duration;

use api_client::{Backend, Client, User, is_not_found};
use api_machinery::Status;
use bytes::Bytes;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta};
use k8s_openapi::jiff::Timestamp;
use tokio_util::sync::CancellationToken;

const NAMESPACE: &str = "kube-system";
/// The duration of the scheduler's and the controllers' Leases, in seconds. Upstream uses 15, because there a new leader waits for the
/// Lease to expire. Here the Leases only mirror the leadership that the store decides, so frequent renewals would only wear the disk.
const DURATION_SECONDS: i32 = 600;
/// The interval at which the Leases are checked, and rewritten if someone has changed or deleted them.
const CHECK_PERIOD: Duration = Duration::from_secs(10);
/// The names of the components' Leases. With the prefix `system:`, each is also the user that writes the Lease.
const COMPONENTS: [&str; 2] = ["kube-scheduler", "kube-controller-manager"];

/// Holds the leader election Leases of the scheduler and the controller manager, with `identity` as their holder, until `term` is
/// cancelled.
pub async fn keep(backend: Arc<dyn Backend>, identity: String, fence: Option<Bytes>, term: CancellationToken) {
    let keep = COMPONENTS.map(|name| {
        let user = User::component(&format!("system:{name}"));
        let client = Client::new(backend.clone(), user).fenced(fence.clone());
        keep_one(client, name, &identity)
    });
    tokio::select! {
        _ = futures::future::join_all(keep) => {}
        () = term.cancelled() => {}
    }
}

async fn keep_one(client: Client, name: &str, identity: &str) {
    let mut ticks = tokio::time::interval(CHECK_PERIOD);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        if let Err(status) = renew(&client, name, identity).await {
            tracing::info!(%status, lease = name, "failed to renew the leader election Lease");
        }
    }
}

async fn renew(client: &Client, name: &str, identity: &str) -> Result<(), Status> {
    let now = Timestamp::now();
    match client.get::<Lease>(Some(NAMESPACE), name).await {
        Ok(Lease { spec: Some(spec), .. }) if is_current(&spec, identity, now) => Ok(()),
        Ok(mut lease) => {
            lease.spec = Some(renewed(lease.spec.unwrap_or_default(), identity, now));
            client.update(&lease).await.map(drop)
        }
        Err(status) if is_not_found(&status) => {
            let lease = Lease {
                metadata: ObjectMeta { name: Some(name.to_owned()), ..Default::default() },
                spec: Some(renewed(LeaseSpec::default(), identity, now)),
            };
            client.create(Some(NAMESPACE), &lease).await.map(drop)
        }
        Err(status) => Err(status),
    }
}

/// Whether `identity` holds the Lease, with more than half of its duration left.
fn is_current(spec: &LeaseSpec, identity: &str, now: Timestamp) -> bool {
    let age = spec.renew_time.as_ref().map(|at| now.duration_since(at.0).as_secs());
    spec.holder_identity.as_deref() == Some(identity)
        && spec.lease_duration_seconds == Some(DURATION_SECONDS)
        && age.is_some_and(|age| (0..i64::from(DURATION_SECONDS / 2)).contains(&age))
}

/// Returns the Lease's spec as renewed by `identity` at `now`. A change of holder counts as a transition, but the first acquisition does
/// not.
fn renewed(before: LeaseSpec, identity: &str, now: Timestamp) -> LeaseSpec {
    let same = before.holder_identity.as_deref() == Some(identity);
    let transitions = match (&before.holder_identity, same) {
        (None, _) => 0,
        (Some(_), true) => before.lease_transitions.unwrap_or(0),
        (Some(_), false) => before.lease_transitions.unwrap_or(0) + 1,
    };
    LeaseSpec {
        holder_identity: Some(identity.to_owned()),
        lease_duration_seconds: Some(DURATION_SECONDS),
        acquire_time: before.acquire_time.filter(|_| same).or(Some(MicroTime(now))),
        renew_time: Some(MicroTime(now)),
        lease_transitions: Some(transitions),
        ..before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_is_rewritten_if_its_holder_changes_or_half_its_duration_passed_or_the_clock_jumped() {
        let at = |second| Timestamp::from_second(second).expect("in range");
        let spec = renewed(LeaseSpec::default(), "a", at(1000));
        assert!(is_current(&spec, "a", at(1299)));
        for (identity, second) in [("b", 1001), ("a", 1300), ("a", 900)] {
            assert!(!is_current(&spec, identity, at(second)), "{identity} at {second}");
        }
    }

    #[test]
    fn new_holder_counts_as_a_lease_transition() {
        let at = |second| Timestamp::from_second(second).expect("in range");
        let check = |before: LeaseSpec, identity, second, acquired, transitions| {
            let spec = renewed(before, identity, at(second));
            assert_eq!(spec.acquire_time, Some(MicroTime(at(acquired))));
            assert_eq!(spec.renew_time, Some(MicroTime(at(second))));
            assert_eq!(spec.lease_transitions, Some(transitions));
            spec
        };
        let first = check(LeaseSpec::default(), "a", 1, 1, 0);
        let again = check(first, "a", 2, 1, 0);
        check(again, "b", 3, 3, 1);
    }
}
