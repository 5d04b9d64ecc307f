//! The reference cluster's monitoring: Prometheus with Xebec's alerts, Alertmanager and node-exporter. The tests query all of them through
//! the API server's proxy.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tests::repository;

use super::programs::{apply, manifest};
use super::site::{MACHINES, MASTERS, Site};
use super::state::items;

/// The expected number of scrape targets: four jobs scrape the masters, and four scrape the nodes.
const TARGETS: usize = 4 * MASTERS.len() + 4 * MACHINES.len();
/// The alert that always fires, and so shows that alerts reach Alertmanager.
const WATCHDOG: &str = "Watchdog";
/// An alert that is expected to fire, because the test's steps change the leader more often than the alert's threshold allows.
const EXPECTED: &str = "XebecFrequentLeaderChanges";

pub fn install(site: &Site) -> Result<()> {
    let shipped = |name| std::fs::read_to_string(repository().join("packaging/monitoring").join(name));
    apply(site, &shipped("service.yaml")?)?;
    apply(site, &manifest("monitoring.yaml")?)?;
    let rules: Value = serde_saphyr::from_str(&shipped("rules.yaml")?)?;
    let rules = json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": "xebec-rules", "namespace": "observability"},
        "data": {"xebec.yml": rules["spec"].to_string()},
    });
    apply(site, &rules.to_string())
}

fn get(site: &Site, service: &str, path: &str) -> Result<Value> {
    let url = format!("/api/v1/namespaces/observability/services/{service}:http/proxy{path}");
    let response = (site.kubectl).run(&format!("get --request-timeout=10s --raw {url}"))?;
    Ok(serde_json::from_str(&response)?)
}

fn alerts(site: &Site) -> Result<BTreeSet<String>> {
    let alerts = get(site, "alertmanager", "/api/v2/alerts")?;
    let names = items(&alerts).filter_map(|alert| alert["labels"]["alertname"].as_str());
    Ok(names.map(str::to_owned).collect())
}

pub fn is_quiet(site: &Site) -> Result<()> {
    let targets = get(site, "prometheus", "/api/v1/targets?state=active")?;
    let targets: Vec<_> = items(&targets["data"]["activeTargets"]).collect();
    for target in &targets {
        let (url, error) = (&target["scrapeUrl"], &target["lastError"]);
        ensure!(target["health"] == "up", "{url} is not up: {error}");
    }
    let count = targets.len();
    ensure!(count == TARGETS, "there are {count} targets of {TARGETS}");
    let mut alerts = alerts(site)?;
    alerts.remove(EXPECTED);
    ensure!(alerts.iter().eq([WATCHDOG]), "these fire: {alerts:?}");
    Ok(())
}

pub fn reports_a_target_down(site: &Site) -> Result<()> {
    let alerts = alerts(site)?;
    ensure!(alerts.contains("TargetDown"), "these fire: {alerts:?}");
    Ok(())
}
