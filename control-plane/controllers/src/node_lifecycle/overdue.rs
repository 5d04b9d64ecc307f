//! The leader's health check `node-heartbeats`, which names the nodes that have fallen silent but still count as Ready.
//!
//! Such a node cannot report its own problem, and it keeps getting pods and traffic until its grace period ends.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use api_client::{Informer, ObjectKey};
use health::Check;
use k8s_openapi::api::core::v1::Node;

use super::health::{Heartbeats, ready_status};
use crate::context::Context;

const FIX: &str = "run `xebec status` on that node, and check its power and its network";
const PERIOD: Duration = Duration::from_secs(2);
/// The shortest silence that is reported. It is twice the interval at which a kubelet renews its Lease.
const MIN_SILENCE: Duration = Duration::from_secs(20);

pub(super) fn start(context: &Context, heartbeats: Arc<Heartbeats>) {
    let check = context.options.health.check("node-heartbeats", FIX);
    // An owner who raises the grace period expects longer silences.
    let limit = MIN_SILENCE.max(context.options.node_lifecycle.monitor_grace_period / 3);
    let nodes = context.informer::<Node>();
    context.keep_running("overdue-nodes", move || {
        report(PassOnDrop(check.clone()), heartbeats.clone(), nodes.clone(), limit)
    });
}

async fn report(
    check: PassOnDrop,
    heartbeats: Arc<Heartbeats>,
    nodes: Informer<Node>,
    limit: Duration,
) -> Result<(), Infallible> {
    let seconds = limit.as_secs();
    loop {
        tokio::time::sleep(PERIOD).await;
        let mut silent = heartbeats.silent_for(limit);
        silent.retain(|name| {
            nodes.get(&ObjectKey::new("", name.as_str())).is_some_and(|node| ready_status(&node) == Some("True"))
        });
        check
            .0
            .record_causes(silent.iter().map(|name| format!("the node {name} has been silent for over {seconds} s")));
    }
}

/// Withdraws the check's problems when this master stops leading.
struct PassOnDrop(Check);

impl Drop for PassOnDrop {
    fn drop(&mut self) {
        self.0.pass();
    }
}
