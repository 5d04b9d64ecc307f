//! Volume expansion on the node: the driver resizes the file system, and the claim's status says so.
//!
//! Upstream: `pkg/volume/util/operationexecutor/node_expander.go`.

use corev1_helpers::quantity;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff;
use kube::Api;
use kube::api::{Patch, PatchParams};
use node_core::{api, spec};
use node_runtime::cri::describe;
use serde_json::{Value, json};
use tonic::{Code, Status};

use super::publish::{MountOperation, is_final};
use crate::Failure;
use crate::driver::{Capabilities, Driver, Target};

const STORAGE: &str = "storage";
const PENDING: &str = "NodeResizePending";
const IN_PROGRESS: &str = "NodeResizeInProgress";
const INFEASIBLE: &str = "NodeResizeInfeasible";
const FAILED: &str = "NodeResizeError";
/// The types of a claim's conditions that concern expansion, and that are removed when it ends.
const CONDITIONS: [&str; 4] = ["FileSystemResizePending", "Resizing", "ControllerResizeError", FAILED];
/// The retry delay for a volume that its driver cannot expand while it is in use. After this delay, a different pod may be using the
/// volume.
const IN_USE_RETRY: SignedDuration = SignedDuration::from_hours(1);

/// Returns whether the claim waits for its node to expand the volume. Resizers from before 1.31 signal that only with a condition.
pub(super) fn is_requested(claim: &PersistentVolumeClaim) -> bool {
    match state(claim) {
        Some(state) => [PENDING, IN_PROGRESS].contains(&state),
        None => conditions(claim).any(|c| c.type_ == CONDITIONS[0] && c.status == "True"),
    }
}

fn state(claim: &PersistentVolumeClaim) -> Option<&str> {
    let states = claim.status.as_ref()?.allocated_resource_statuses.as_ref()?;
    states.get(STORAGE).map(String::as_str)
}

fn conditions(claim: &PersistentVolumeClaim) -> impl Iterator<Item = &PersistentVolumeClaimCondition> {
    let status = claim.status.as_ref();
    status.and_then(|s| s.conditions.as_ref()).into_iter().flatten()
}

/// Expands the volume on this node to the size that the claim requests. If that is impossible while the pod uses the volume, it returns the
/// time at which to retry. Otherwise it returns `None`.
pub(super) async fn expand(
    work: &MountOperation,
    claim: &PersistentVolumeClaim,
    driver: &dyn Driver,
    capabilities: Capabilities,
) -> Result<Option<Timestamp>, Failure> {
    let failed = |why: String| Failure::Other {
        reason: "VolumeResizeFailed",
        message: format!("NodeExpandVolume.NodeExpandVolume failed for volume \"{}\" : {why}", work.to_mount.spec_name),
    };
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(work.claims.client.clone(), spec::namespace(&work.pod));
    let name = claim.metadata.name.as_deref().unwrap_or_default();
    let unknown = |error: kube::Error| failed(api::message(&error));
    let claim = claims.get(name).await.map_err(unknown)?;
    if !is_requested(&claim) {
        return Ok(None);
    }
    if work.to_mount.read_only {
        let why = "failed for volume";
        record_event(work, &claim, true, why, "requested read-only file system");
        return Ok(Some(Timestamp::now() + IN_USE_RETRY));
    }
    let asked_for = claim.status.as_ref();
    let asked_for = asked_for.and_then(|s| s.allocated_resources.as_ref()?.get(STORAGE).cloned());
    let size = asked_for.or_else(|| work.to_mount.capacity.clone());
    let size = size.ok_or_else(|| failed("the new size of the volume is not set".into()))?;
    let claim = if state(&claim) == Some(PENDING) {
        let begun = json!({"allocatedResourceStatuses": {STORAGE: IN_PROGRESS}});
        write(&claims, &claim, begun).await.map_err(unknown)?
    } else {
        claim
    };
    match node_expand(work, driver, capabilities, quantity::value(&size)).await {
        Ok(()) => {
            let done = finished(&claim, &size.0);
            write(&claims, &claim, done).await.map_err(unknown)?;
            let node = work.claims.node_name();
            record_event(work, &claim, false, "succeeded for volume", &node);
            Ok(None)
        }
        Err(status) => {
            let why = format!("Expander.NodeExpand failed to expand the volume : {}", describe(&status));
            if is_final(&status) {
                let new_status = failed_status(&claim, &status, &why);
                write(&claims, &claim, new_status).await.map_err(unknown)?;
            }
            match status.code() {
                Code::FailedPrecondition => Ok(Some(Timestamp::now() + IN_USE_RETRY)),
                _ => Err(failed(why)),
            }
        }
    }
}

async fn node_expand(
    work: &MountOperation,
    driver: &dyn Driver,
    capabilities: Capabilities,
    bytes: i64,
) -> Result<(), Status> {
    let source = &work.to_mount.source;
    if !capabilities.expand {
        return Err(Status::unimplemented(format!("NodeExpand is not supported by the CSI driver {}", source.driver)));
    }
    let mut volume = work.to_mount.volume_use(None);
    let secrets = work.claims.secret("NodeExpandSecretRef", source.secrets.expand.as_ref());
    volume.secrets = secrets.await.map_err(|error| Status::unavailable(error.to_string()))?;
    let (paths, volume_data) = (&work.claims.records.paths, &work.record.volume_data);
    let target = Target {
        staging: capabilities.stage.then(|| paths.staging(volume_data)),
        path: paths.target(spec::uid(&work.pod), volume_data),
        read_only: false,
    };
    driver.expand(&volume, &target, bytes).await.map(|_| ())
}

/// Builds the status patch for a PersistentVolumeClaim whose volume has been expanded to `size`.
fn finished(claim: &PersistentVolumeClaim, size: &str) -> Value {
    let kept = conditions(claim).filter(|c| !CONDITIONS.contains(&c.type_.as_str()));
    let kept: Vec<_> = kept.collect();
    json!({
        "capacity": {STORAGE: size},
        "allocatedResourceStatuses": null,
        "conditions": (!kept.is_empty()).then_some(kept),
    })
}

/// Returns the new status of a claim whose expansion has failed with the gRPC error `status`. If that error is one that a retry cannot fix,
/// the status also marks the expansion as infeasible.
fn failed_status(claim: &PersistentVolumeClaim, status: &Status, why: &str) -> Value {
    let condition = PersistentVolumeClaimCondition {
        type_: FAILED.into(),
        status: "True".into(),
        last_transition_time: Some(Time(Timestamp::now())),
        message: Some(format!("failed to expand pvc with {why}")),
        ..Default::default()
    };
    let others = conditions(claim).filter(|c| c.type_ != FAILED).cloned();
    let all: Vec<_> = others.chain([condition]).collect();
    let hopeless = [Code::InvalidArgument, Code::OutOfRange, Code::NotFound];
    if hopeless.contains(&status.code()) {
        return json!({"conditions": all, "allocatedResourceStatuses": {STORAGE: INFEASIBLE}});
    }
    json!({"conditions": all})
}

/// Applies `status` to the claim's status as a merge patch. Fails with a conflict if the claim has changed since it was read.
async fn write(
    claims: &Api<PersistentVolumeClaim>,
    claim: &PersistentVolumeClaim,
    status: Value,
) -> Result<PersistentVolumeClaim, kube::Error> {
    let name = claim.metadata.name.as_deref().unwrap_or_default();
    let version = &claim.metadata.resource_version;
    let patch = json!({"metadata": {"resourceVersion": version}, "status": status});
    let parameters = PatchParams::default();
    claims.patch_status(name, &parameters, &Patch::Merge(patch)).await
}

/// Records the same Event about a volume expansion for both the pod and the claim. In the message, `what` comes before the volume's name
/// and `more` after it. `warning` marks the expansion as failed.
fn record_event(work: &MountOperation, claim: &PersistentVolumeClaim, warning: bool, what: &str, more: &str) {
    let reason = if warning { "FileSystemResizeFailed" } else { "FileSystemResizeSuccessful" };
    let volume = &work.to_mount.spec_name;
    let message = format!("MountVolume.NodeExpandVolume {what} \"{volume}\" {more}");
    let recorder = &work.claims.recorder;
    if warning {
        recorder.warning(&work.pod, None, reason, message.clone());
    } else {
        recorder.normal(&work.pod, None, reason, message.clone());
    }
    recorder.claim(claim, warning, reason, message);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(status: Value) -> PersistentVolumeClaim {
        serde_json::from_value(json!({"metadata": {}, "status": status})).expect("a claim")
    }

    #[test]
    fn claim_status_shows_when_node_expansion_is_needed() {
        let check = |status: Value, expect: bool| {
            assert_eq!(is_requested(&claim(status.clone())), expect, "{status}");
        };
        let pending = json!([{"type": "FileSystemResizePending", "status": "True"}]);
        let state = |state: &str| json!({"allocatedResourceStatuses": {"storage": state}});
        check(json!({}), false);
        check(json!({"conditions": pending}), true);
        check(state(PENDING), true);
        check(state(IN_PROGRESS), true);
        check(state("ControllerResizeInProgress"), false);
        let mut infeasible = state(INFEASIBLE);
        infeasible["conditions"] = pending;
        check(infeasible, false);
    }

    #[test]
    fn expansion_conditions_are_removed_when_expansion_finishes() {
        let other = json!({"type": "ModifyingVolume", "status": "True"});
        let pending = json!({"type": "FileSystemResizePending", "status": "True"});
        let done = finished(&claim(json!({"conditions": [other, pending]})), "2Gi");
        assert_eq!(done["capacity"]["storage"], "2Gi");
        assert_eq!(done["conditions"], json!([other]));
        let none = finished(&claim(json!({"conditions": [pending]})), "2Gi");
        assert_eq!(none["conditions"], Value::Null);
        let check = |status: Status, expect: &str| {
            let new_status = failed_status(&claim(json!({"conditions": [pending]})), &status, "x");
            assert_eq!(new_status["conditions"].as_array().map(Vec::len), Some(2));
            let state = new_status["allocatedResourceStatuses"]["storage"].as_str();
            assert_eq!(state.unwrap_or_default(), expect);
        };
        check(Status::internal("x"), "");
        check(Status::out_of_range("x"), INFEASIBLE);
    }
}
