//! The metric `kubernetes_feature_enabled`. For each feature gate of the cluster's Kubernetes version, it shows whether the gate is on and
//! Xebec implements its feature. Gates that only choose between implementations inside upstream's code are left out.
//!
//! Upstream: `staging/src/k8s.io/component-base/metrics/prometheus/feature`.

use component_metrics::{Kind, Page};
use features::{Features, Gate, Stage, Verdict};

pub(crate) fn write(features: Features, page: &mut Page) {
    let metric = "kubernetes_feature_enabled";
    page.family(metric, Kind::Gauge, "Whether a feature of Kubernetes works");
    for gate in Gate::ALL.iter().copied() {
        let (spec, verdict) = (gate.spec(features.version()), gate.verdict());
        let Some(spec) = spec.filter(|_| verdict != Verdict::Internal) else {
            continue;
        };
        let stage = match spec.stage {
            Stage::Alpha => "ALPHA",
            Stage::Beta => "BETA",
            Stage::Stable => "",
            Stage::Deprecated => "DEPRECATED",
        };
        let works = features.enabled(gate) && verdict != Verdict::Lacks;
        let labels = [("name", gate.name()), ("stage", stage)];
        page.series(metric, &labels, works.into(), None);
    }
}
