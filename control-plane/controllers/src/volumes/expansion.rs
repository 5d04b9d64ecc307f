//! Computes the status of a PersistentVolumeClaim during its expansion, as upstream's resizer and kubelet write it. It does no I/O.

use api_client::storage;
use api_machinery::Quantity;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimCondition, PersistentVolumeClaimStatus};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;

const STORAGE: &str = "storage";
const ON_NODE: &str = "Waiting for user to (re-)start a pod to finish file system resize of volume on node.";
const CONDITIONS: [&str; 4] = ["Resizing", "FileSystemResizePending", "ControllerResizeError", "NodeResizeError"];

/// The stage of a volume's expansion.
#[derive(Clone, Debug)]
pub(crate) enum Stage {
    /// The rest of the volume's expansion is left to the node, which expands the file system when it next mounts the volume.
    LeftToNode,
    /// The volume cannot be expanded to the requested size. The user may request less, as long as that is more than the claim's current
    /// size.
    Infeasible(String),
    Done,
}

/// Returns the size that a bound claim requests, if that is larger than its current capacity.
pub(crate) fn wanted(claim: &PersistentVolumeClaim) -> Option<Quantity> {
    let status = claim.status.as_ref()?;
    let has = storage::storage_of(status.capacity.as_ref());
    let asked = storage::requested(claim);
    (status.phase.as_deref() == Some("Bound") && asked > has).then_some(asked)
}

/// Returns the claim's status at `stage` of its expansion to `size`.
pub(crate) fn status(
    claim: &PersistentVolumeClaim,
    size: Quantity,
    stage: &Stage,
    now: Timestamp,
) -> PersistentVolumeClaimStatus {
    let mut status = claim.status.clone().unwrap_or_default();
    let size = ApiQuantity(size.to_string());
    let allocated = status.allocated_resources.get_or_insert_default();
    allocated.insert(STORAGE.into(), size.clone());
    let (state, condition, message) = match stage {
        Stage::LeftToNode => ("NodeResizePending", "FileSystemResizePending", Some(ON_NODE.to_owned())),
        Stage::Infeasible(why) => {
            ("ControllerResizeInfeasible", "ControllerResizeError", Some(format!("failed to expand pvc with {why}")))
        }
        Stage::Done => {
            let capacity = status.capacity.get_or_insert_default();
            capacity.insert(STORAGE.into(), size);
            ("", "", None)
        }
    };
    let states = status.allocated_resource_statuses.get_or_insert_default();
    states.remove(STORAGE);
    if !state.is_empty() {
        states.insert(STORAGE.into(), state.into());
    }
    status.allocated_resource_statuses.take_if(|states| states.is_empty());
    let conditions = status.conditions.get_or_insert_default();
    let known = conditions.iter().find(|c| c.type_ == condition);
    let since = known.and_then(|c| c.last_transition_time.clone());
    conditions.retain(|c| !CONDITIONS.contains(&c.type_.as_str()));
    if !condition.is_empty() {
        conditions.push(PersistentVolumeClaimCondition {
            type_: condition.into(),
            status: "True".into(),
            last_transition_time: since.or(Some(Time(now))),
            message,
            ..PersistentVolumeClaimCondition::default()
        });
    }
    status.conditions.take_if(|conditions| conditions.is_empty());
    status
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn claim(asked: &str, status: Value) -> PersistentVolumeClaim {
        let claim =
            json!({"spec": {"volumeName": "v", "resources": {"requests": {"storage": asked}}}, "status": status});
        serde_json::from_value(claim).expect("a claim")
    }

    #[test]
    fn expansion_is_wanted_only_for_a_bound_claim_that_requests_more_than_its_capacity() {
        let size = |asked: &str, has: &str| {
            let claim = claim(asked, json!({"phase": "Bound", "capacity": {"storage": has}}));
            wanted(&claim).map(|size| size.to_string())
        };
        assert_eq!(size("2Gi", "1Gi").as_deref(), Some("2Gi"));
        assert_eq!(size("1Gi", "1Gi"), None);
        let pending = claim("2Gi", json!({"phase": "Pending"}));
        assert_eq!(wanted(&pending), None);
    }

    #[test]
    fn claim_status_shows_only_the_condition_and_state_of_the_latest_expansion_stage() {
        let mut claim = claim(
            "2Gi",
            json!({"phase": "Bound", "capacity": {"storage": "1Gi"}, "conditions": [{"type": "Other", "status": "True"}]}),
        );
        for (stage, state, condition, has) in [
            (Stage::Infeasible("no space".into()), Some("ControllerResizeInfeasible"), "ControllerResizeError", "1Gi"),
            (Stage::LeftToNode, Some("NodeResizePending"), "FileSystemResizePending", "1Gi"),
            (Stage::Done, None, "", "2Gi"),
        ] {
            let size = wanted(&claim).expect("more");
            let status = status(&claim, size, &stage, Timestamp::UNIX_EPOCH);
            claim.status = Some(status.clone());
            let json = serde_json::to_value(status).expect("JSON");
            let states = &json["allocatedResourceStatuses"];
            assert_eq!(states["storage"].as_str(), state, "{stage:?}");
            assert_eq!(json["allocatedResources"]["storage"], "2Gi");
            assert_eq!(json["capacity"]["storage"], has);
            let conditions = json["conditions"].as_array().expect("conditions").iter();
            let types: Vec<&str> = conditions.filter_map(|c| c["type"].as_str()).collect();
            let expect = ["Other", condition].into_iter().filter(|c| !c.is_empty());
            assert_eq!(types, expect.collect::<Vec<_>>());
        }
    }
}
