//! `/metrics/resources`: the requests and limits of each pod that has not ended.
//!
//! Upstream: `pkg/scheduler/metrics/resources`.

use api_client::Informer;
use component_helpers::resource::{Field, Options, pod_total};
use component_metrics::{Kind, Page};
use corev1_helpers::TypedPod;
use k8s_openapi::api::core::v1::Pod;

pub fn write(page: &mut Page, pods: &Informer<Pod>) {
    for (name, help, field) in [
        ("kube_pod_resource_request", "What a pod requests", Field::Requests),
        ("kube_pod_resource_limit", "What a pod is limited to", Field::Limits),
    ] {
        page.family(name, Kind::Gauge, help);
        for pod in pods.iter().filter(|pod| !corev1_helpers::is_pod_terminal(pod)) {
            write_pod(page, name, &pod, field);
        }
    }
}

fn write_pod(page: &mut Page, name: &str, pod: &Pod, field: Field) {
    let Some(spec) = &pod.spec else { return };
    let priority = spec.priority.map(|priority| priority.to_string());
    for (resource, amount) in pod_total(&TypedPod::new(pod), field, Options::default()) {
        let labels = [
            ("namespace", pod.metadata.namespace.as_deref()),
            ("node", spec.node_name.as_deref()),
            ("pod", pod.metadata.name.as_deref()),
            ("priority", priority.as_deref()),
            ("resource", Some(&*resource)),
            ("scheduler", spec.scheduler_name.as_deref()),
            ("unit", unit(&resource)),
        ];
        let labels = labels.map(|(label, value)| (label, value.unwrap_or_default()));
        if amount.approximate() > 0.0 {
            page.series(name, &labels, amount.approximate(), None);
        }
    }
}

fn unit(resource: &str) -> Option<&'static str> {
    match resource {
        "cpu" => Some("cores"),
        "memory" | "storage" | "ephemeral-storage" => Some("bytes"),
        _ => resource.starts_with("hugepages-").then_some("bytes"),
    }
}
