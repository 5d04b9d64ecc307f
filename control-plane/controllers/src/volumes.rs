//! The controllers of claims and volumes, each in one file or one folder.
//!
//! The rules for matching and binding volumes and claims, and the names of annotations, are in `api_client::storage`, which the scheduler
//! shares.
//!
//! Upstream: `pkg/controller/volume`.

pub(crate) mod attach;
pub(crate) mod binder;
pub(crate) mod ephemeral;
pub(crate) mod expander;
mod expansion;
mod latest;
pub(crate) mod local;
pub(crate) mod protection;
mod provision;
pub(crate) mod unused;

use k8s_openapi::api::core::v1::{ContainerStatus, Pod};

use crate::support::{Meta, is_terminal};

pub(crate) use api_client::storage::local::DRIVER as LOCAL_DRIVER;

/// Returns whether the pod may still use its volumes: it has not finished, and it is not a deleted pod whose containers have all
/// terminated.
fn uses_volumes(pod: &Pod) -> bool {
    let status = pod.status.as_ref();
    let containers = status
        .into_iter()
        .flat_map(|s| [&s.init_container_statuses, &s.container_statuses, &s.ephemeral_container_statuses]);
    let is_running = |container: &ContainerStatus| {
        let state = container.state.as_ref();
        state.is_none_or(|s| s.terminated.is_none() && s.waiting.is_none())
    };
    !is_terminal(pod) && (!pod.is_deleting() || containers.flatten().flatten().any(is_running))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_deleted_pod_uses_its_volumes_until_no_container_runs() {
        let deleted = Some("2026-01-01T00:00:00Z");
        for (phase, deleted, state, expect) in [
            ("Pending", None, json!({"waiting": {}}), true),
            ("Succeeded", None, json!({"terminated": {"exitCode": 0}}), false),
            ("Running", deleted, json!({"running": {}}), true),
            ("Running", deleted, json!({}), true),
            ("Running", deleted, json!({"terminated": {"exitCode": 0}}), false),
            ("Pending", deleted, json!({"waiting": {}}), false),
        ] {
            let container =
                json!({"name": "c", "image": "i", "imageID": "", "ready": false, "restartCount": 0, "state": state});
            let pod = json!({"metadata": {"deletionTimestamp": deleted}, "status": {"phase": phase, "containerStatuses": [container]}});
            let pod: Pod = serde_json::from_value(pod).expect("a pod");
            assert_eq!(uses_volumes(&pod), expect, "{phase} {deleted:?} {state}");
        }
    }
}
