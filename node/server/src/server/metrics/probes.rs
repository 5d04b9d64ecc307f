//! `/metrics/probes`: how often containers were probed, and with what result.

use std::collections::BTreeMap;

use component_metrics::{Kind, Page};
use node_pods::probes::{BUCKETS, Durations, ProbeCounts, probe_counts};

use super::text::count;

/// Renders the whole `/metrics/probes` page.
pub(super) fn page() -> String {
    text_of(&probe_counts())
}

fn text_of(counts: &[ProbeCounts]) -> String {
    let mut text = Page::default();
    let name = "prober_probe_total";
    let help = "[BETA] Cumulative number of a liveness, readiness or startup probe for a container by result.";
    text.family(name, Kind::Counter, help);
    for probe in counts {
        let results = [("failed", probe.failed), ("successful", probe.successful), ("unknown", probe.unknown)];
        for (result, value) in results.into_iter().filter(|(_, value)| *value > 0) {
            let labels = [
                ("container", probe.container.as_str()),
                ("namespace", &probe.namespace),
                ("pod", &probe.pod),
                ("pod_uid", &probe.pod_uid),
                ("probe_type", probe.probe),
                ("result", result),
            ];
            text.series(name, &labels, count(value), None);
        }
    }
    durations(&mut text, counts);
    text.finish()
}

/// Writes the probe duration histograms. Pods with the same name are added together, since this family has no label for their uid.
fn durations(text: &mut Page, counts: &[ProbeCounts]) {
    let mut all: BTreeMap<[&str; 4], Durations> = BTreeMap::new();
    for probe in counts.iter().filter(|probe| probe.times.count > 0) {
        let (container, namespace) = (probe.container.as_str(), probe.namespace.as_str());
        let key = [container, namespace, probe.pod.as_str(), probe.probe];
        all.entry(key).or_default().merge(&probe.times);
    }
    let name = "prober_probe_duration_seconds";
    let help = "[ALPHA] Duration in seconds for a probe response.";
    text.family(name, Kind::Histogram, help);
    let (bucket, sum, total) = (format!("{name}_bucket"), format!("{name}_sum"), format!("{name}_count"));
    for ([container, namespace, pod, probe], times) in all {
        let labels = [("container", container), ("namespace", namespace), ("pod", pod), ("probe_type", probe)];
        text.series(&sum, &labels, times.sum.as_secs_f64(), None);
        text.series(&total, &labels, count(times.count), None);
        let bounds = BUCKETS.iter().map(ToString::to_string);
        let within = bounds.zip(times.within);
        for (bound, value) in within.chain([("+Inf".to_owned(), times.count)]) {
            let labels = [&labels[..], &[("le", bound.as_str())]].concat();
            text.series(&bucket, &labels, count(value), None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_metrics_have_series_only_for_results_that_occurred() {
        let counts = ProbeCounts {
            namespace: "n".into(),
            pod: "p".into(),
            pod_uid: "u".into(),
            container: "c".into(),
            probe: "Readiness",
            successful: 3,
            failed: 0,
            unknown: 0,
            times: Durations::default(),
        };
        let text = text_of(&[counts]);
        let series: Vec<&str> = text.lines().filter(|l| !l.starts_with('#')).collect();
        assert_eq!(
            series,
            [
                "prober_probe_total{container=\"c\",namespace=\"n\",pod=\"p\",pod_uid=\"u\",probe_type=\"Readiness\",result=\"successful\"} 3"
            ]
        );
    }
}
