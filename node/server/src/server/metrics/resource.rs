//! `/metrics/resource`: the resource metrics that metrics-server reads.
//!
//! Upstream: `pkg/kubelet/metrics/collectors/resource_metrics.go`.

use component_metrics::{Kind, Page};
use jiff::Timestamp;
use k8s_openapi::jiff;
use node_resources::host::HostMemory;
use node_resources::stats::group::Memory;
use node_resources::stats::{Container, Pod, Usage};

use super::text::{count, seconds};

/// A function that reads one metric from a container's resource usage. It returns `None` if the value is unknown.
type Sampler = fn(&ContainerUsage) -> Option<f64>;

/// The resource usage of one container.
struct ContainerUsage<'a> {
    pod: &'a Pod,
    container: &'a Container,
    time: Option<u64>,
    memory: Option<Memory>,
}

const CONTAINERS: [(&str, Kind, &str, Sampler); 5] = [
    (
        "container_start_time_seconds",
        Kind::Gauge,
        "[STABLE] Start time of the container since unix epoch in seconds",
        |m| Some(seconds(m.container.created_at.try_into().ok()?)),
    ),
    (
        "container_cpu_usage_seconds_total",
        Kind::Counter,
        "[STABLE] Cumulative cpu time consumed by the container in core-seconds",
        |m| m.time.map(seconds),
    ),
    (
        "container_memory_working_set_bytes",
        Kind::Gauge,
        "[STABLE] Current working set of the container in bytes",
        |m| m.memory.as_ref().map(|m| count(m.working_set)),
    ),
    (
        "container_swap_usage_bytes",
        Kind::Gauge,
        "[ALPHA] Current amount of the container swap usage in bytes. Reported only on non-windows systems",
        |m| m.memory.as_ref().map(|m| count(m.swap)),
    ),
    ("container_swap_limit_bytes", Kind::Gauge, "[ALPHA] The most swap that the container may use, in bytes", |m| {
        m.memory.as_ref()?.swap_limit.map(count)
    }),
];

/// Renders the whole `/metrics/resource` page.
pub(super) fn page(usage: &Usage) -> String {
    let mut text = Page::default();
    let at = Some(Timestamp::now().as_millisecond());
    let memory = HostMemory::read();
    for (name, kind, help, value) in [
        (
            "node_cpu_usage_seconds_total",
            Kind::Counter,
            "[STABLE] Cumulative cpu time consumed by the node in core-seconds",
            seconds(usage.node_time()),
        ),
        (
            "node_memory_working_set_bytes",
            Kind::Gauge,
            "[STABLE] Current working set of the node in bytes",
            count(memory.working_set),
        ),
        (
            "node_swap_usage_bytes",
            Kind::Gauge,
            "[ALPHA] Current swap usage of the node in bytes. Reported only on non-windows systems",
            count(memory.swap_usage),
        ),
    ] {
        text.family(name, kind, help);
        text.series(name, &[], value, at);
    }
    containers(&mut text, usage, at);
    pods(&mut text, usage, at);
    let name = "resource_scrape_error";
    let help = "[STABLE] 1 if there was an error while getting container metrics, 0 otherwise";
    text.family(name, Kind::Gauge, help);
    text.series(name, &[], 0.0, None);
    text.finish()
}

fn containers(text: &mut Page, usage: &Usage, at: Option<i64>) {
    let all = usage.pods.iter().flat_map(|pod| {
        pod.containers.iter().map(move |container| ContainerUsage {
            pod,
            container,
            time: usage.cpu_time(pod, container),
            memory: usage.memory(pod, container),
        })
    });
    let all: Vec<ContainerUsage> = all.collect();
    for (name, kind, help, value) in CONTAINERS {
        text.family(name, kind, help);
        for one in &all {
            let labels =
                [("container", one.container.name.as_str()), ("namespace", &one.pod.namespace), ("pod", &one.pod.name)];
            if let Some(value) = value(one) {
                // The start does not change with the moment.
                let at = at.filter(|_| name != CONTAINERS[0].0);
                text.series(name, &labels, value, at);
            }
        }
    }
}

fn pods(text: &mut Page, usage: &Usage, at: Option<i64>) {
    let time = |pod: &Pod| pod.group.cpu_time().map(seconds);
    let memory = |pod: &Pod| pod.group.memory().map(|m| count(m.working_set));
    let swap = |pod: &Pod| pod.group.memory().map(|m| count(m.swap));
    type Value<'a> = &'a dyn Fn(&Pod) -> Option<f64>;
    let families: [(&str, Kind, &str, Value<'_>); 3] = [
        (
            "pod_cpu_usage_seconds_total",
            Kind::Counter,
            "[STABLE] Cumulative cpu time consumed by the pod in core-seconds",
            &time,
        ),
        ("pod_memory_working_set_bytes", Kind::Gauge, "[STABLE] Current working set of the pod in bytes", &memory),
        ("pod_swap_usage_bytes", Kind::Gauge, "[ALPHA] The swap that the pod uses, in bytes", &swap),
    ];
    for (name, kind, help, value) in families {
        text.family(name, kind, help);
        for pod in &usage.pods {
            let labels = [("namespace", pod.namespace.as_str()), ("pod", &pod.name)];
            if let Some(value) = value(pod) {
                text.series(name, &labels, value, at);
            }
        }
    }
}
