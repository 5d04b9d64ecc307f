//! Tests that the rules of kube-prometheus are silent on a healthy cluster, and name the components that die. Needs root, a machine that is
//! not overloaded, and that project's `manifests` folder as `kube-prometheus` in the external test data.

use anyhow::Result;

use crate::monitoring::cluster::Monitored;
use crate::monitoring::prometheus::{Prometheus, documents, installed, items};
use crate::monitoring::{OF_LOAD, lines, shipped};

#[test]
fn kube_prometheus_alerts_fire_only_for_real_failures() -> Result<()> {
    let Some(folder) = tests::skip::outside_data("kube-prometheus") else {
        return Ok(());
    };
    let Some(program) = installed() else {
        return Ok(());
    };
    let mut files = vec![
        shipped("service-monitors.yaml"),
        shipped("rules.yaml"),
        folder.join("kubePrometheus-prometheusRule.yaml"),
    ];
    for entry in std::fs::read_dir(&folder)? {
        files.extend(Some(entry?.path()).filter(|file| file.to_string_lossy().contains("/kubernetesControlPlane-")));
    }
    let (objects, mut cluster) = (documents(&files)?, Monitored::start()?);
    let prometheus = Prometheus::start(&program, &objects, &cluster.access)?;
    let groups = objects.iter().flat_map(|object| items(&object["spec"]["groups"]));
    let records = groups.flat_map(|group| items(&group["rules"])).filter_map(|rule| rule["record"].as_str());
    prometheus
        .finds(records.filter(|name| ["apiserver", "scheduler", "kubelet"].iter().any(|part| name.contains(part))))?;
    prometheus.finds(lines("kube-prometheus.txt")?.iter().map(String::as_str))?;
    let mut expected = vec!["Watchdog"];
    prometheus.alerts_become(&expected, OF_LOAD)?;

    cluster.node.kill()?;
    expected.extend(["KubeletInstanceUnreachable", "TargetDown"]);
    prometheus.alerts_become(&expected, OF_LOAD)?;

    cluster.masters[0].kill()?;
    expected.extend([
        "KubeSchedulerInstanceUnreachable",
        "KubeControllerManagerInstanceUnreachable",
        "XebecMasterDown",
        "XebecNoFailureTolerance",
    ]);
    prometheus.alerts_become(&expected, OF_LOAD)
}
