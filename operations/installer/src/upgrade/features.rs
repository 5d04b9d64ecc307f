//! Detects the features in use that an older version would ignore, before a downgrade.

use admin::{kubernetes_version, member};
use anyhow::{Result, ensure};
use cluster_settings::{CRON_TIME_ZONE, POD_RANGE_SETTINGS};
use kube::Client;
use masters::settings::{Listing, RESIZING_SINCE, Setting};
use masters::version::{self, Version};
use serde_json::Value;

const V0_3: Version = Version::new(0, 3, 0);
const V0_4: Version = Version::new(0, 4, 0);
const V0_5: Version = Version::new(0, 5, 0);
/// The longest round trip in milliseconds that version 0.3 supports. Before 0.4, a leader ignores responses that take longer.
const MAX_ROUND_TRIP_MS_OF_0_3: u64 = 100;

/// The API path of the ConfigMap that holds the cluster's settings.
const SETTINGS: &str = "/api/v1/namespaces/kube-system/configmaps/xebec-config";

fn has(object: &Value, field: &str) -> bool {
    object.pointer(field).is_some()
}

fn items<'a>(object: &'a Value, field: &str) -> impl Iterator<Item = &'a Value> {
    let list = object.pointer(field).and_then(Value::as_array);
    list.into_iter().flatten()
}

async fn get(client: &Client, path: &str) -> Result<Value> {
    let request = http::Request::get(path).body(Vec::new())?;
    Ok(client.request(request).await?)
}

/// Returns the names of the features that the cluster uses and that need Xebec 0.4. The list is empty if the responding master has already
/// been downgraded.
async fn needs_0_4(client: &Client) -> Result<Vec<String>> {
    let own = member::list(client).await?.own;
    let Some(redundancy) = own.redundancy else {
        return Ok(Vec::new());
    };
    let is_copy = get(client, masters::settings::PATH).await?["copy"] == true;
    let mut needs = unknown_to_0_3(redundancy.round_trip_ms, is_copy);
    if own.snapshots.is_some_and(|report| report.continuous.is_some()) {
        needs.push("continuous backup".to_owned());
    }
    // Without their CRD there are none.
    let charts = get(client, "/apis/helm.cattle.io/v1/helmcharts").await.unwrap_or_default();
    if items(&charts, "/items")
        .flat_map(|chart| items(chart, "/metadata/finalizers"))
        .any(|name| name == "xebec.io/helm-uninstall")
    {
        needs.push("HelmCharts".to_owned());
    }
    Ok(needs)
}

fn unknown_to_0_3(round_trip_ms: u64, is_copy: bool) -> Vec<String> {
    let mut needs = Vec::new();
    if round_trip_ms >= MAX_ROUND_TRIP_MS_OF_0_3 {
        needs.push(format!("timers for members that are {round_trip_ms} ms apart"));
    }
    if is_copy {
        needs.push("the isolation of a restored copy".to_owned());
    }
    needs
}

/// Rejects a downgrade to a version whose masters would not start with the cluster's version of Kubernetes or its feature gates.
pub async fn check_kubernetes(client: &Client, to: &Version) -> Result<()> {
    let Some(listing) = kubernetes_version::get(client).await? else {
        return Ok(());
    };
    let kubernetes = listing.version;
    ensure!(
        *to >= version::first_with(kubernetes),
        "Xebec {to} lacks Kubernetes {kubernetes}: first run `xebec cluster kubernetes-version 1.{}`",
        kubernetes.minor() - 1
    );
    ensure!(
        *to >= V0_5 || listing.suits_older_masters,
        "Xebec {to} does not start while a feature gate is switched, or a lowering of the Kubernetes version is unfinished: \
         `xebec cluster kubernetes-version` shows both, and `xebec cluster settings --unset feature-gates` resets the gates"
    );
    Ok(())
}

/// Rejects a downgrade to a version whose masters exit if their flags name a former cluster CIDR or mask.
fn check_range_flags(settings: &[Setting], to: &Version) -> Result<()> {
    let mut stale = Vec::new();
    for Setting { name, value, ignored_flags, .. } in settings {
        for (master, given) in ignored_flags.iter().filter(|_| POD_RANGE_SETTINGS.contains(&name.as_str())) {
            stale.push(format!("{master} has --{name}={given} instead of {value}"));
        }
    }
    ensure!(
        stale.is_empty(),
        "Xebec {to} does not start with a flag that differs from the cluster's ranges: {}; update or remove each flag, and restart \
         its master",
        stale.join(", ")
    );
    Ok(())
}

/// Rejects a downgrade after which a feature in use would stop working.
pub async fn check(client: &Client, from: &Version, to: &Version) -> Result<()> {
    ensure!(
        !(to < from && *to < V0_3),
        "this command does not know what Xebec {to} ignores: use the `xebec` of {from}, or add --force"
    );
    let is_lost = |since: &Version| to < since && since <= from;
    if is_lost(&RESIZING_SINCE) {
        let listing: Listing = serde_json::from_value(get(client, masters::settings::PATH).await?)?;
        check_range_flags(&listing.settings, to)?;
    }
    let mut lost = Vec::new();
    if is_lost(&V0_4) {
        lost.extend(needs_0_4(client).await?);
    }
    if is_lost(&V0_5) && get(client, SETTINGS).await?["data"][CRON_TIME_ZONE].is_string() {
        let cron_jobs = get(client, "/apis/batch/v1/cronjobs").await?;
        if items(&cron_jobs, "/items").any(|cron_job| !has(cron_job, "/spec/timeZone")) {
            lost.push(format!("--{CRON_TIME_ZONE}, for CronJobs without spec.timeZone"));
        }
    }
    ensure!(
        lost.is_empty(),
        "Xebec {to} ignores what this cluster uses: {}; remove that, or add --force",
        lost.join(", ")
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_flag_of_the_pod_ranges_blocks_a_downgrade_to_0_5() {
        let stale = |name: &str| Setting {
            name: name.into(),
            value: "10.50.0.0/16".into(),
            origin: String::new(),
            ignored_flags: [("a".to_owned(), "10.50.0.0/24".to_owned())].into(),
        };
        check_range_flags(&[stale("load-balancer-pool")], &V0_5).unwrap();
        let error = check_range_flags(&[stale("cluster-cidr")], &V0_5).unwrap_err().to_string();
        assert!(error.contains("a has --cluster-cidr=10.50.0.0/24 instead of 10.50.0.0/16"), "{error}");
    }

    #[test]
    fn cluster_that_has_distant_members_or_is_a_restored_copy_cannot_be_downgraded_to_0_3() {
        assert!(unknown_to_0_3(80, false).is_empty());
        assert!(unknown_to_0_3(120, false)[0].contains("120 ms apart"));
        assert!(unknown_to_0_3(0, true)[0].contains("copy"));
    }
}
