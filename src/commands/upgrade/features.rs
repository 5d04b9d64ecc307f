//! What a cluster uses that an older version would ignore: one row each.

use anyhow::{Result, ensure};
use cluster_settings::{CRON_TIME_ZONE, ClusterSettings};
use kube::Client;
use serde_json::Value;

use crate::commands::member;
use crate::version::Version;

const V0_2: Version = Version::new(0, 2, 0);
const V0_3: Version = Version::new(0, 3, 0);
const V0_4: Version = Version::new(0, 4, 0);
const V0_5: Version = Version::new(0, 5, 0);
/// Before 0.4, a leader ignores responses that take longer.
const MAX_ROUND_TRIP_MS_OF_0_3: u64 = 100;

/// Whether an object counts.
type Counts = fn(&Value) -> bool;

/// Since when objects take effect, where they are listed, and which of them count.
#[rustfmt::skip]
const FEATURES: [(Version, &str, Counts); 14] = [
    (V0_2, "/api/v1/persistentvolumes", |volume| has(volume, "/spec/claimRef")),
    (V0_2, "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", |_| true),
    (V0_2, "/apis/apiregistration.k8s.io/v1/apiservices", |api| has(api, "/spec/service/name")),
    (V0_2, "/apis/autoscaling/v2/horizontalpodautoscalers", |_| true),
    (V0_2, "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations", |_| true),
    (V0_2, "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations", |_| true),
    (V0_2, "/apis/admissionregistration.k8s.io/v1/mutatingadmissionpolicybindings", |_| true),
    (V0_2, "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings", |_| true),
    (V0_3, "/apis/networking.k8s.io/v1/networkpolicies", |_| true),
    (V0_3, "/apis/networking.k8s.io/v1/servicecidrs", has_ipv6),
    (V0_3, "/api/v1/services", has_our_load_balancer),
    (V0_3, "/apis/resource.k8s.io/v1/resourceclaims", |claim| has(claim, "/status/allocation")),
    (V0_3, "/apis/resource.k8s.io/v1/resourceclaimtemplates", |_| true),
    (V0_3, "/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas", |schema| !has(schema, "/metadata/annotations/apf.kubernetes.io~1autoupdate-spec")),
];

/// Where the cluster's settings are.
const SETTINGS: &str = "/api/v1/namespaces/kube-system/configmaps/xebec-config";

fn has(object: &Value, field: &str) -> bool {
    object.pointer(field).is_some()
}

fn items<'a>(object: &'a Value, field: &str) -> impl Iterator<Item = &'a Value> {
    let list = object.pointer(field).and_then(Value::as_array);
    list.into_iter().flatten()
}

fn has_ipv6(range: &Value) -> bool {
    items(range, "/spec/cidrs").any(|cidr| cidr.as_str().is_some_and(|cidr| cidr.contains(':')))
}

/// Such a Service has a finalizer that no older controller removes.
fn has_our_load_balancer(service: &Value) -> bool {
    items(service, "/status/conditions").any(|one| one["type"] == "xebec.io/LoadBalancer")
}

async fn get(client: &Client, path: &str) -> Result<Value> {
    let request = http::Request::get(path).body(Vec::new())?;
    Ok(client.request(request).await?)
}

/// A master that has gone back already reports none of it.
async fn needs_0_4(client: &Client) -> Result<Vec<String>> {
    let own = member::list(client).await?.own;
    let Some(redundancy) = own.redundancy else {
        return Ok(Vec::new());
    };
    let is_copy = get(client, masters::settings::PATH).await?["copy"] == true;
    let mut needs = unknown_to_0_3(redundancy.round_trip_ms, is_copy);
    if own
        .snapshots
        .is_some_and(|report| report.continuous.is_some())
    {
        needs.push("continuous backup".to_owned());
    }
    // Without their CRD there are none.
    let charts = get(client, "/apis/helm.cattle.io/v1/helmcharts")
        .await
        .unwrap_or_default();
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
        needs.push(format!(
            "timers for members that are {round_trip_ms} ms apart"
        ));
    }
    if is_copy {
        needs.push("the isolation of a restored copy".to_owned());
    }
    needs
}

/// Refuses a way back on which something would stop working.
pub async fn check(client: &Client, from: &Version, to: &Version) -> Result<()> {
    let is_lost = |since: &Version| to < since && since <= from;
    let mut lost = Vec::new();
    for (_, path, counts) in FEATURES.into_iter().filter(|(since, ..)| is_lost(since)) {
        let list = get(client, path).await?;
        let count = items(&list, "/items").filter(|item| counts(item)).count();
        if count > 0 {
            let resource = path.rsplit('/').next().unwrap_or(path);
            lost.push(format!("{resource} ({count})"));
        }
    }
    if is_lost(&V0_3) && member::list(client).await?.has_witness() {
        lost.push("a witness".to_owned());
    }
    if is_lost(&V0_3) {
        let settings: ClusterSettings =
            serde_json::from_value(get(client, SETTINGS).await?["data"].take())?;
        lost.extend(settings.unknown_to_0_2().map(|flag| format!("--{flag}")));
    }
    if is_lost(&V0_4) {
        lost.extend(needs_0_4(client).await?);
    }
    if is_lost(&V0_5) && get(client, SETTINGS).await?["data"][CRON_TIME_ZONE].is_string() {
        let cron_jobs = get(client, "/apis/batch/v1/cronjobs").await?;
        if items(&cron_jobs, "/items").any(|cron_job| !has(cron_job, "/spec/timeZone")) {
            lost.push(format!(
                "--{CRON_TIME_ZONE}, for CronJobs without spec.timeZone"
            ));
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
    fn distant_members_and_copies_do_not_go_back_to_0_3() {
        assert!(unknown_to_0_3(80, false).is_empty());
        assert!(unknown_to_0_3(120, false)[0].contains("120 ms apart"));
        assert!(unknown_to_0_3(0, true)[0].contains("copy"));
    }
}
