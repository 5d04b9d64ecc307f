//! Tests `kubectl top` and horizontal autoscaling with real pods on a real node, without installing anything extra for them. Needs root.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{Cluster, Kubectl, contains, eventually};

/// The timeout for one step on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

/// A manifest with a Deployment that constantly uses twice its resource request, and a pod with an init container that has failed once.
const PODS: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: busy}
spec:
  selector: {matchLabels: {app: busy}}
  template:
    metadata: {labels: {app: busy}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - name: work
        image: xebec-example:1
        command: [sh, -c, 'while :; do :; done']
        resources: {requests: {cpu: 50m, memory: 8Mi}, limits: {cpu: 100m}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: busy}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: busy}
  maxReplicas: 2
  metrics:
  - {type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 50}}}
---
apiVersion: v1
kind: Pod
metadata: {name: restarted, labels: {app: restarted}}
spec:
  terminationGracePeriodSeconds: 0
  volumes: [{name: memory, emptyDir: {}}]
  initContainers:
  - {name: first, image: 'xebec-example:1', command: ['true']}
  containers:
  - name: main
    image: xebec-example:1
    command: [sh, -c, 'test -e /m/seen || { touch /m/seen; exit 1; }; exec sleep 86400']
    volumeMounts: [{name: memory, mountPath: /m}]
    readinessProbe: {exec: {command: ['true']}, periodSeconds: 1}
"#;

#[test]
fn busy_deployment_is_scaled_up_and_kubectl_top_shows_its_usage() -> Result<()> {
    let cluster = Cluster::with_node_and(&["--horizontal-pod-autoscaler-sync-period=2s"])?;
    let kubectl = cluster.kubectl()?;
    kubectl.run_with("apply -f -", PODS)?;
    eventually("the Deployment has grown", WAIT_TIMEOUT, || {
        let replicas = kubectl.run("get deployment busy -o jsonpath={.status.readyReplicas}")?;
        let scaler = kubectl.run("describe hpa busy")?;
        ensure!(replicas == "2", "{replicas:?} replicas\n{scaler}");
        Ok(())
    })?;
    let described = kubectl.run("describe hpa busy")?;
    let reason = "New size: 2; reason: cpu resource utilization (percentage of request) above target";
    for part in ["SuccessfulRescale", reason, "ValidMetricFound"] {
        contains(&described, part)?;
    }
    kubectl.run("wait --for=condition=Ready pod/restarted --timeout=60s")?;
    top(&kubectl)?;
    pages(&kubectl)
}

/// Parses the millicores in a column of a line of `kubectl top`.
fn millicores(line: &str, column: usize) -> Result<u32> {
    let cell = line.split_whitespace().nth(column).context("a cell")?;
    let number = cell.strip_suffix('m').context("millicores")?;
    number.parse().with_context(|| line.to_owned())
}

fn top(kubectl: &Kubectl) -> Result<()> {
    let pods = eventually("all pods were measured", WAIT_TIMEOUT, || {
        let pods = kubectl.run("top pod --containers --sort-by=cpu --no-headers")?;
        ensure!(pods.lines().count() == 3, "{pods}");
        Ok(pods)
    })?;
    let busiest = pods.lines().next().context("a line")?;
    ensure!(busiest.starts_with("busy-") && busiest.contains(" work "), "{pods}");
    let used = millicores(busiest, 2)?;
    ensure!((50..=150).contains(&used), "a limit of 100m allows about that: {pods}");
    let chosen = kubectl.run("top pod -A -l app=restarted --no-headers")?;
    ensure!(chosen.lines().count() == 1 && chosen.contains("restarted"), "{chosen}");
    let node = kubectl.run("top node --no-headers")?;
    ensure!(node.starts_with("node-1") && millicores(&node, 1)? >= used, "{node}");
    contains(&kubectl.run("get podmetrics")?, "WINDOW")
}

/// Checks the node's metrics pages that Prometheus scrapes: each series appears once, and the series that dashboards use are present.
fn pages(kubectl: &Kubectl) -> Result<()> {
    let page = |path: &str| kubectl.run(&format!("get --raw /api/v1/nodes/node-1/proxy/{path}"));
    for path in ["metrics", "metrics/resource", "metrics/cadvisor", "metrics/probes"] {
        let text = page(path)?;
        let series = text.lines().filter(|line| !line.starts_with('#'));
        let mut seen = BTreeSet::new();
        for line in series {
            let name = line.rsplit_once("} ").map_or_else(|| line.split(' ').next(), |(name, _)| Some(name));
            ensure!(seen.insert(name), "/{path} has it twice: {line}");
        }
        ensure!(!seen.is_empty(), "/{path} is empty");
    }
    let resource = page("metrics/resource")?;
    let of_pod = |line: &&str| line.starts_with("container_cpu") && line.contains("pod=\"restarted\"");
    ensure!(resource.lines().filter(of_pod).count() == 1, "{resource}");
    let cadvisor = page("metrics/cadvisor")?;
    for (name, labels) in [
        ("container_cpu_usage_seconds_total{", "container=\"work\",cpu=\"total\""),
        ("container_cpu_cfs_throttled_periods_total{", "container=\"work\""),
        ("container_memory_working_set_bytes{", "image=\"xebec-example:1\""),
        ("container_network_receive_bytes_total{", "interface=\"eth0\""),
        ("container_fs_usage_bytes{", "device="),
        ("machine_cpu_cores{", "boot_id="),
    ] {
        let found = cadvisor.lines().any(|l| l.starts_with(name) && l.contains(labels));
        ensure!(found, "{name}{labels} in\n{cadvisor}");
    }
    let own = page("metrics")?;
    for name in [
        "kubelet_running_pods ",
        "kubelet_runtime_operations_total{operation_type=\"create_container\"}",
        "kubelet_pod_start_duration_seconds_count ",
        "kubelet_certificate_manager_server_ttl_seconds ",
        "volume_manager_total_volumes{plugin_name=\"kubernetes.io/projected\",state=\"actual_state_of_world\"}",
        "kubeproxy_sync_proxy_rules_duration_seconds_count ",
        "rest_client_requests_total{code=\"200\"",
        "process_resident_memory_bytes ",
    ] {
        contains(&own, &format!("\n{name}"))?;
    }
    contains(&page("stats/summary")?, "\"volume\":[{\"")?;
    contains(&page("configz")?, "\"cgroupDriver\":\"")?;
    contains(&page("metrics/probes")?, "probe_type=\"Readiness\",result=\"successful\"")
}
