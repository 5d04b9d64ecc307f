//! The admission check for node pressure: a node under pressure admits only critical pods. Under memory pressure alone, it also admits pods
//! that are not BestEffort or that tolerate the pressure. This module does no I/O.
//!
//! Upstream: `pkg/kubelet/eviction/eviction_manager.go`.

use corev1_helpers::pod_tolerates;
use k8s_openapi::api::core::v1::{Pod, Taint};
use node_core::requirements::{QosClass, qos_class};
use node_core::spec;

use super::{AdmitAttributes, Rejection};

pub(super) const REASON: &str = "Evicted";
const MEMORY: &str = "MemoryPressure";
const CONDITIONS: [&str; 3] = [MEMORY, "DiskPressure", "PIDPressure"];

pub(super) fn check(pod: &Pod, attributes: &AdmitAttributes<'_>) -> Result<(), Rejection> {
    let status = attributes.node.status.iter();
    let conditions = status.flat_map(|s| s.conditions.iter().flatten());
    let under: Vec<&str> = conditions
        .filter(|c| c.status == "True" && CONDITIONS.contains(&c.type_.as_str()))
        .map(|c| c.type_.as_str())
        .collect();
    let memory =
        Taint { key: "node.kubernetes.io/memory-pressure".into(), effect: "NoSchedule".into(), ..Default::default() };
    let spared = || qos_class(pod) != QosClass::BestEffort || pod_tolerates(pod, &memory);
    if under.is_empty() || spec::is_critical(pod) || under == [MEMORY] && spared() {
        return Ok(());
    }
    let message = format!("The node had condition: [{}]. ", under.join(" "));
    Err(Rejection::new(REASON, message))
}
