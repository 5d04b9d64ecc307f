//! Keeps Helm from starting a hook beside the one that a failed or interrupted attempt has left running (ADR 0168).

use api_client::{Client, Verb, escape};
use api_machinery::{ObjectExt, Status, label_value_errors};
use serde_json::{Value, json};

use super::error::ChartError;
use super::program::Helm;
use super::release::Revision;
use crate::objects::{Api, ObjectId};

const HOOK: &str = "helm.sh/hook";
const JOB_NAME: &str = "batch.kubernetes.io/job-name";

/// Returns whether the live object is a hook that has not ended.
fn is_unfinished(id: &ObjectId, live: &Value) -> bool {
    let has_ended =
        |condition: &Value| matches!(condition.text(&["type"]), "Complete" | "Failed") && condition["status"] == "True";
    live.annotation(HOOK).is_some()
        && match (&*id.group, &*id.kind) {
            ("batch", "Job") => !live.list(&["status", "conditions"]).iter().any(has_ended),
            ("", "Pod") => !matches!(live.text(&["status", "phase"]), "Succeeded" | "Failed"),
            _ => false,
        }
}

/// Returns whether a pod of the hook runs. One that has not started may never, because Helm has deleted the other hooks that it needs.
async fn runs(api: &Api, id: &ObjectId, live: &Value) -> Result<bool, Status> {
    let runs = |pod: &Value| {
        let mut init = pod.list(&["status", "initContainerStatuses"]).iter();
        pod.text(&["status", "phase"]) == "Running" || init.any(|container| container["state"].get("running").is_some())
    };
    if id.kind == "Pod" {
        return Ok(runs(live));
    }
    Ok(pods_of_job(api, id).await?.list(&["items"]).iter().any(runs))
}

async fn pods_of_job(api: &Api, id: &ObjectId) -> Result<Value, Status> {
    let selector = format!("{JOB_NAME}={}", id.name);
    api.get_json(&format!("/api/v1/namespaces/{}/pods?labelSelector={}", id.namespace, escape(&selector))).await
}

/// Returns whether pods of a Job are still ending. Helm does not wait for them when it deletes a hook that has failed.
async fn is_ending(api: &Api, id: &ObjectId) -> Result<bool, Status> {
    let is_ending = |pod: &Value| pod.is_being_deleted() && pod.text(&["status", "phase"]) == "Running";
    // A Job whose name is too long for the label was never created.
    let may_have_pods = id.kind == "Job" && label_value_errors(&id.name).is_empty();
    Ok(may_have_pods && pods_of_job(api, id).await?.list(&["items"]).iter().any(is_ending))
}

/// Fails while a hook of `revision` has not ended. It deletes those that do not run, and with `is_obsolete` all.
pub async fn wait(client: &Client, helm: &Helm<'_>, revision: &Revision, is_obsolete: bool) -> Result<(), ChartError> {
    let (mut api, mut running) = (Api::new(client.clone()), None);
    for id in revision.hooks(helm).await? {
        let Some((path, live)) = api.find(&id).await?.filter(|(_, live)| is_unfinished(&id, live)) else {
            if is_ending(&api, &id).await? {
                running.get_or_insert(id);
            }
            continue;
        };
        if !live.is_being_deleted() && (is_obsolete || !runs(&api, &id, &live).await?) {
            // A Job then stays until its pods are gone.
            let options = json!({"propagationPolicy": "Foreground", "preconditions": {"uid": live.uid()}});
            client.raw(Verb::Delete, path, "application/json", options.to_string().into()).await?;
        }
        running.get_or_insert(id);
    }
    running.map_or(Ok(()), |id| Err(ChartError::HookRuns(id.to_string())))
}
