//! Reports the aggregated APIs and conversion webhooks whose failure fails requests. Admission reports its own webhooks.

use std::time::Duration;

use crate::handlers::Core;

const PERIOD: Duration = Duration::from_secs(5);
const AGGREGATED_FIX: &str =
    "see the cause with `kubectl describe apiservice`, and start its server or delete the APIService";
const CONVERSION_FIX: &str = "start the webhook's server, or correct `spec.conversion` of the CRD";

/// Keeps the health checks up to date. Never returns.
pub(super) async fn keep_reporting(core: &Core) {
    loop {
        report(core);
        tokio::time::sleep(PERIOD).await;
    }
}

pub(super) fn report(core: &Core) {
    core.health.check("aggregated-apis", AGGREGATED_FIX).record_causes(core.aggregator.problems());
    let snapshot = core.registry.snapshot();
    let converters =
        snapshot.crds.values().filter_map(|crd| crd.stored.as_ref()?.versions.as_ref()?.converter.as_ref());
    let causes = converters.filter_map(|converter| converter.last_failure.recent_cause());
    core.health.check("conversion-webhooks", CONVERSION_FIX).record_causes(causes);
}
