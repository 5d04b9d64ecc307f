//! Tests that Prometheus discovers the API servers, nodes and pods by itself, and scrapes their metrics.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tests::{Kubectl, eventually};

use super::{WAIT_TIMEOUT, programs};

const PROMETHEUS: &str = include_str!("prometheus.yaml");

/// Typical dashboard queries, and one query that returns a result only if Prometheus has scraped no duplicate series.
const QUERIES: [&str; 7] = [
    "rate(apiserver_request_total{job=\"apiserver\"}[30s])",
    "kubelet_running_pods{job=\"nodes\"}",
    "container_memory_working_set_bytes{job=\"cadvisor\",container=\"prometheus\"}",
    "rate(container_cpu_usage_seconds_total{job=\"cadvisor\",container=\"prometheus\"}[30s])>0",
    "rate(kubelet_runtime_operations_total{job=\"nodes\"}[30s])",
    "prometheus_target_scrapes_sample_duplicate_timestamp_total==0",
    "process_cpu_seconds_total{job=\"pods\"}",
];

pub fn works(kubectl: &Kubectl) -> Result<()> {
    let program = format!("{}/bin/prometheus", programs()?.1);
    kubectl.run_with("apply -f -", &PROMETHEUS.replace("$PROMETHEUS", &program))?;
    kubectl.run("rollout status deployment/prometheus --timeout=90s")?;
    reads_all(kubectl, 3)
}

/// Checks that, after one of the three masters was killed, Prometheus still scrapes the same metrics from the other two.
pub fn goes_on(kubectl: &Kubectl) -> Result<()> {
    reads_all(kubectl, 2)
}

fn query(kubectl: &Kubectl, query: &str) -> Result<Vec<Value>> {
    let url = "http://localhost:9090/api/v1/query";
    let response =
        kubectl.run(&format!("exec deploy/prometheus -- wget -q -O - '{url}?query={}'", query.replace('"', "%22")))?;
    let mut response: Value = serde_json::from_str(&response)?;
    let found = response["data"]["result"].take();
    Ok(serde_json::from_value(found)?)
}

fn reads_all(kubectl: &Kubectl, masters: usize) -> Result<()> {
    eventually("all is read", WAIT_TIMEOUT, || {
        let up = query(kubectl, "up==1")?;
        let jobs = up.iter().map(|target| target["metric"]["job"].as_str());
        let jobs: Vec<&str> = jobs.collect::<Option<_>>().context("a job")?;
        let of = |wanted: &str| jobs.iter().filter(|job| **job == wanted).count();
        ensure!(of("apiserver") == masters, "{jobs:?}");
        let kinds: BTreeSet<&str> = jobs.iter().copied().collect();
        ensure!(kinds.len() == 4, "{jobs:?}");
        for wanted in QUERIES {
            ensure!(!query(kubectl, wanted)?.is_empty(), "nothing for {wanted}");
        }
        Ok(())
    })
}
