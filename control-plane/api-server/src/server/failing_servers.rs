//! Reports the store, aggregated APIs and conversion webhooks when they fail requests, and the audit log when it loses events.
//! Admission reports its own webhooks.

use std::sync::Arc;
use std::time::Duration;

use admission::WebhookServer;
use futures::future::join_all;

use crate::handlers::Core;
use crate::registry::conversion::Converter;
use crate::storage::readiness::quorum_check;

const PERIOD: Duration = Duration::from_secs(5);
const WRITES_FIX: &str = "check the leader's disk and log, and the network between the masters, including its MTU";
const AGGREGATED_FIX: &str =
    "see the cause with `kubectl describe apiservice`, and start its server or delete the APIService";
const AUDIT_FIX: &str = "check the disk and the permissions of `--audit-log-path`";
const CONVERSION_FIX: &str = "start the webhook's server, or correct `spec.conversion` of the CRD";

/// Keeps the health checks up to date. Never returns.
pub(super) async fn keep_reporting(core: &Core) {
    loop {
        report(core);
        health::tick(PERIOD).await;
    }
}

/// Keeps the failures of conversion webhooks from expiring while their servers are down. Never returns.
pub(super) async fn keep_renewing(core: &Core) {
    loop {
        tokio::time::sleep(WebhookServer::RENEW_INTERVAL).await;
        join_all(converters(core).into_iter().map(Converter::renew_failure)).await;
    }
}

fn converters(core: &Core) -> Vec<Arc<Converter>> {
    let snapshot = core.registry.snapshot();
    snapshot.crds.values().filter_map(|crd| crd.stored.as_ref()?.versions.as_ref()?.converter.clone()).collect()
}

pub(super) fn report(core: &Core) {
    // The writes that have failed without a quorum must not be reported once it is back.
    if !quorum_check(&core.health).passes() {
        core.failed_writes.clear();
    }
    core.health.check("writes", WRITES_FIX).record_causes(core.failed_writes.lasting_cause());
    core.health.check("aggregated-apis", AGGREGATED_FIX).record_causes(core.aggregator.problems());
    let causes = converters(core).into_iter().filter_map(|converter| converter.last_failure.recent_cause());
    core.health.check("conversion-webhooks", CONVERSION_FIX).record_causes(causes);
    if let Some(audit) = &core.audit {
        core.health.check("audit-events", AUDIT_FIX).record_causes(audit.recent_loss());
    }
}
