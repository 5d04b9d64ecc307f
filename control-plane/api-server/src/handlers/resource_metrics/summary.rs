//! Parses the part of a node agent's `/stats/summary` that the metrics API reports. It does no I/O.

use std::collections::HashMap;

use api_machinery::{ObjectExt, Quantity, QuantityFormat, SignedDuration, Timestamp, parse_time};
use serde_json::{Value, json};

/// The interval over which a kubelet is assumed to have measured CPU usage. Kubelets measure over about this long, but do not report the
/// interval.
const KUBELETS_WINDOW: SignedDuration = SignedDuration::from_secs(10);

/// The CPU and memory usage, as the metrics API reports it.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Usage {
    nanocores: u64,
    bytes: u64,
    /// When the sample was taken.
    pub at: Timestamp,
    /// The length of the interval, ending at the sample, over which CPU time was measured.
    pub window: SignedDuration,
}

/// The metrics of one node.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct NodeStats {
    pub node: Option<Usage>,
    /// The name and usage of each container, by the pod's namespace and name. Pods with incomplete metrics are left out.
    pub pods: HashMap<(String, String), Vec<(String, Usage)>>,
}

impl NodeStats {
    pub fn parse(summary: &Value) -> Self {
        let pods = summary.list(&["pods"]).iter().filter_map(|pod| {
            let reference = |field: &str| pod.text(&["podRef", field]).to_owned();
            let containers = pod.list(&["containers"]).iter();
            let used = containers.map(|c| Some((c.text(&["name"]).to_owned(), Usage::parse(c)?)));
            let mut used: Vec<_> = used.collect::<Option<_>>()?;
            used.sort_by(|(a, _), (b, _)| a.cmp(b));
            Some(((reference("namespace"), reference("name")), used))
        });
        Self {
            node: summary.field(&["node"]).and_then(Usage::parse),
            pods: pods.filter(|(_, used)| !used.is_empty()).collect(),
        }
    }
}

impl Usage {
    /// Parses the usage from an agent's stats. Returns `None` if the CPU or the memory usage is not known yet.
    fn parse(stats: &Value) -> Option<Self> {
        let seconds = stats.field(&["cpu", "windowSeconds"]).and_then(Value::as_f64);
        let milliseconds = seconds.map(|seconds| (seconds * 1000.0).round() as i64);
        let bytes = stats.field(&["memory", "workingSetBytes"])?.as_u64();
        Some(Self {
            nanocores: stats.field(&["cpu", "usageNanoCores"])?.as_u64()?,
            bytes: bytes.filter(|bytes| *bytes > 0)?,
            at: parse_time(stats.text(&["cpu", "time"])).ok()?,
            window: milliseconds.map_or(KUBELETS_WINDOW, SignedDuration::from_millis),
        })
    }

    /// Returns the usage as quantities, such as `{"cpu": "12345n", "memory": "1024Ki"}`.
    pub fn quantities(&self) -> Value {
        let cpu = Quantity::parse(&format!("{}n", self.nanocores)).unwrap_or(Quantity::ZERO);
        let bytes = i64::try_from(self.bytes).unwrap_or(i64::MAX);
        let memory = Quantity::from_integer(bytes, QuantityFormat::BinarySi);
        json!({"cpu": cpu.to_string(), "memory": memory.to_string()})
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_has_metrics_only_once_all_its_containers_were_measured() {
        let stats = |name: &str, nanocores: Value| {
            json!({"name": name, "cpu": {"time": "2026-01-01T00:00:10Z", "usageNanoCores": nanocores, "windowSeconds": 15.5},
                "memory": {"workingSetBytes": 2_097_152}})
        };
        let pod = |name: &str, containers: Value| json!({"podRef": {"name": name, "namespace": "n"}, "containers": containers});
        let metrics = NodeStats::parse(&json!({"node": stats("", 250_000_000.into()), "pods": [
            pod("whole", json!([stats("b", 1_500.into()), stats("a", 0.into())])),
            pod("new", json!([stats("a", 1.into()), stats("b", Value::Null)])),
            pod("empty", json!([])),
        ]}));
        let node = metrics.node.expect("measured");
        assert_eq!(node.quantities(), json!({"cpu": "250m", "memory": "2Mi"}));
        assert_eq!(node.window, SignedDuration::from_millis(15_500));
        let [(key, used)] = &metrics.pods.iter().collect::<Vec<_>>()[..] else {
            panic!("one pod is shown");
        };
        assert_eq!(key.1, "whole");
        let shown: Vec<_> = used.iter().map(|(name, u)| (name.as_str(), u.quantities())).collect();
        assert_eq!(shown[0], ("a", json!({"cpu": "0", "memory": "2Mi"})));
        assert_eq!(shown[1].1["cpu"], "1500n");
    }

    #[test]
    fn kubelet_summary_without_a_cpu_measurement_interval_gets_the_default_interval() {
        let summary = json!({"node": {"cpu": {"time": "2026-01-01T00:00:10Z", "usageNanoCores": 5},
            "memory": {"workingSetBytes": 1}}});
        let node = NodeStats::parse(&summary).node.expect("measured");
        assert_eq!(node.window, KUBELETS_WINDOW);
    }
}
