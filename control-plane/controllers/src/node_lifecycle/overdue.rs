//! The leader's health check `node-heartbeats`, which names the nodes that have fallen silent but still count as Ready.
//!
//! Such a node cannot report its own problem, and it keeps getting pods and traffic until its grace period ends.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use api_client::{Informer, ObjectKey};
use health::Check;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;

use super::LEASE_NAMESPACE;
use super::health::{Heartbeats, ready_status};
use crate::context::Context;

const FIX: &str = "run `xebec status` on that node, and check its power and its network; if several are listed, check the masters first";
const PERIOD: Duration = Duration::from_secs(5);
/// The shortest silence that is reported. It is twice the interval at which a kubelet renews its Lease.
const MIN_SILENCE: Duration = Duration::from_secs(20);

pub(super) fn start(context: &Context, heartbeats: Arc<Heartbeats>) {
    let check = context.options.health.check("node-heartbeats", FIX);
    // An owner who raises the grace period expects longer silences.
    let limit = MIN_SILENCE.max(context.options.node_lifecycle.monitor_grace_period / 3);
    let nodes = context.informer::<Node>();
    let leases = context.informers.in_namespace::<Lease>(LEASE_NAMESPACE);
    context.keep_running("overdue-nodes", move || {
        report(PassOnDrop(check.clone()), heartbeats.clone(), nodes.clone(), leases.clone(), limit)
    });
}

async fn report(
    check: PassOnDrop,
    heartbeats: Arc<Heartbeats>,
    nodes: Informer<Node>,
    leases: Informer<Lease>,
    limit: Duration,
) -> Result<(), Infallible> {
    let seconds = limit.as_secs();
    loop {
        tokio::time::sleep(PERIOD).await;
        let mut silent = heartbeats.silent_for(limit);
        silent.retain(|(name, silence)| {
            let node = nodes.get(&ObjectKey::new("", name.as_str()));
            let lease = leases.get(&ObjectKey::new(LEASE_NAMESPACE, name.as_str()));
            node.is_some_and(|node| ready_status(&node) == Some("True"))
                && lease.is_some_and(|lease| *silence > two_renewals(&lease))
        });
        let causes = silent.iter().map(|(name, _)| format!("the node {name} has been silent for over {seconds} s"));
        check.0.record_causes(causes);
    }
}

/// Returns the time in which the Lease should be renewed twice. A kubelet renews it after a quarter of its duration.
fn two_renewals(lease: &Lease) -> Duration {
    let seconds = lease.spec.as_ref().and_then(|spec| spec.lease_duration_seconds).unwrap_or(0);
    Duration::from_secs(u64::try_from(seconds).unwrap_or(0)) / 2
}

/// Withdraws the check's problems when this master stops leading.
struct PassOnDrop(Check);

impl Drop for PassOnDrop {
    fn drop(&mut self) {
        self.0.pass();
    }
}
