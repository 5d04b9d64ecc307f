//! Builds the UI's table rows for workloads, which are the kinds that create pods, such as Deployments.

use api_machinery::ObjectExt;
use serde_json::Value;

use super::condition;
use crate::row::{Level, Row};

/// Fills in the UI table row for a workload that keeps a number of pods running.
pub fn replicated(row: Row, object: &Value) -> Row {
    let count = |field: &str| object.number(&["status", field]).unwrap_or(0);
    let (ready, desired, outdated) = match object.number(&["spec", "replicas"]) {
        Some(desired) if matches!(row.kind, "ReplicaSet" | "ReplicationController") => {
            (count("readyReplicas"), desired, 0)
        }
        Some(desired) => (count("readyReplicas"), desired, count("replicas") - count("updatedReplicas")),
        None => {
            let desired = count("desiredNumberScheduled");
            (count("numberReady"), desired, desired - count("updatedNumberScheduled"))
        }
    };
    // A pause, OnDelete and a partition keep outdated pods on purpose.
    let strategy = &object["spec"]["updateStrategy"];
    let is_held = object.flag(&["spec", "paused"]) || strategy["type"] == "OnDelete";
    // A StatefulSet does not count a pod that is being deleted as updated.
    let is_updated =
        object["status"].get("updateRevision").is_some_and(|last| *last == object["status"]["currentRevision"]);
    let is_rolling =
        !is_held && !is_updated && outdated > strategy.number(&["rollingUpdate", "partition"]).unwrap_or(0);
    let row = match (ready, desired) {
        (_, 0) => row.status(Level::Idle, "No replicas"),
        (0, _) => row.status(Level::Error, "Unavailable"),
        _ if is_rolling && condition(object, "Progressing", "False").is_some() => {
            row.status(Level::Error, "Stalled").why("its rollout has passed its deadline")
        }
        _ if ready < desired => row.status(Level::Warning, "Degraded"),
        _ if is_rolling => row.status(Level::Warning, "Rolling out"),
        _ => row.status(Level::Ok, "Available"),
    };
    let why = condition(object, "ReplicaFailure", "True").map_or_else(|| row.why.clone(), str::to_owned);
    row.why(why).with("ready", format!("{ready}/{desired}")).with("images", images(object))
}

pub fn job(row: Row, job: &Value) -> Row {
    let count = |field: &str| job.number(&["status", field]).unwrap_or(0);
    let row = match condition(job, "Failed", "True") {
        Some(message) => row.status(Level::Error, "Failed").why(message),
        None if condition(job, "Complete", "True").is_some() => row.status(Level::Idle, "Complete"),
        None if job.flag(&["spec", "suspend"]) => row.status(Level::Idle, "Suspended"),
        None if count("ready") == 0 => row.status(Level::Warning, "Pending"),
        None => row.status(Level::Ok, "Running"),
    };
    let changes = job.list(&["status", "conditions"]).iter().map(|condition| condition.text(&["lastTransitionTime"]));
    let row = row.with("changed", changes.max().unwrap_or_default());
    let completions = job.number(&["spec", "completions"]).unwrap_or(1);
    row.with("ready", format!("{}/{completions}", count("succeeded"))).with("images", images(job))
}

pub fn cron_job(row: Row, cron_job: &Value) -> Row {
    let (spec, status) = (&cron_job["spec"], &cron_job["status"]);
    // This holds also if the Job that failed has been deleted. Such timestamps are ordered as text.
    let is_idle = status.list(&["active"]).is_empty();
    let has_failed = is_idle && status.text(&["lastScheduleTime"]) > status.text(&["lastSuccessfulTime"]);
    let row = match (spec.flag(&["suspend"]), has_failed) {
        (true, _) => row.status(Level::Idle, "Suspended"),
        (_, true) => row.status(Level::Error, "Failing").why("its last run did not succeed"),
        _ => row.status(Level::Ok, "Scheduled"),
    };
    row.with("succeeded", status.text(&["lastSuccessfulTime"]))
        .with("scheduled", status.text(&["lastScheduleTime"]))
        .with("active", Value::from_iter(status.list(&["active"]).iter().map(|job| job.text(&["name"]))))
        .with("concurrency", spec.text(&["concurrencyPolicy"]))
        .with("timeZone", spec.text(&["timeZone"]))
        .with("schedule", spec.text(&["schedule"]))
        .with("images", images(&spec["jobTemplate"]))
}

fn images(object: &Value) -> Value {
    let containers = object.list(&["spec", "template", "spec", "containers"]);
    containers.iter().map(|container| container.text(&["image"])).collect()
}
