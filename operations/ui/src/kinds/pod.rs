//! Builds the web UI's row for a pod, including the reason from the pod's status why it is not running.

use api_machinery::{ObjectExt, Timestamp, pod_columns};
use serde_json::{Value, json};

use super::{condition, quantity};
use crate::row::{Level, Row};

pub fn describe(row: Row, pod: &Value) -> Row {
    // The columns of `kubectl get pods`: name, ready, status, and more.
    let cells = (pod_columns().cells)(pod, Timestamp::UNIX_EPOCH);
    let (level, why) = diagnose(pod);
    let lists = ["containers", "initContainers", "ephemeralContainers"];
    let containers = lists.into_iter().flat_map(|list| pod.list(&["spec", list]));
    // The page opens the log of the first.
    let mut names = Vec::from_iter(containers.clone().map(|container| container.text(&["name"])));
    names.sort_by_key(|&name| Some(name) != pod.annotation("kubectl.kubernetes.io/default-container"));
    let claims = pod.list(&["spec", "volumes"]).iter().filter_map(|volume| match volume.map(&["ephemeral"]) {
        Some(_) => Some(format!("{}-{}", pod.name(), volume.text(&["name"]))),
        None => volume["persistentVolumeClaim"]["claimName"].as_str().map(str::to_owned),
    });
    let runs = statuses(pod).chain(pod.list(&["status", "ephemeralContainerStatuses"])).map(|status| {
        json!({"name": status["name"], "id": status["containerID"], "isRunning": status["state"]["running"].is_object()})
    });
    let failing = statuses(pod).find(|container| failure(container).is_some());
    row.status(level, cells[2].as_str().unwrap_or_default())
        .why(why)
        .with("ready", cells[1].clone())
        .with("restarts", statuses(pod).filter_map(|container| container.number(&["restartCount"])).sum::<i64>())
        .with("node", pod.text(&["spec", "nodeName"]))
        .with("address", pod.text(&["status", "podIP"]))
        .with("images", Value::from_iter(containers.map(|container| container.text(&["image"]))))
        .with("requests", resources(pod, "requests"))
        .with("limits", resources(pod, "limits"))
        .with("containers", names)
        .with("runs", Value::from_iter(runs))
        .with("failing", failing.map(|container| container.text(&["name"])))
        .with("claims", Value::from_iter(claims))
        .with("deleted", pod.deletion_timestamp())
        .with("phase", pod.text(&["status", "phase"]))
}

/// Returns a text such as `web: cpu 100m, memory 64Mi` for each container that sets `field` (`requests` or `limits`) in its `resources`.
fn resources(pod: &Value, field: &str) -> Value {
    let texts = pod.list(&["spec", "containers"]).iter().filter_map(|container| {
        let amounts = container.map(&["resources", field])?.iter();
        let amounts = Vec::from_iter(amounts.map(|(name, amount)| format!("{name} {}", amount.text(&[]))));
        Some(format!("{}: {}", container.text(&["name"]), amounts.join(", ")))
    });
    texts.collect()
}

/// Returns the CPU usage in cores and the memory usage in bytes of a PodMetrics object.
pub fn usage(metrics: &Value) -> Value {
    let sum = |name: &str| -> f64 {
        metrics.list(&["containers"]).iter().filter_map(|container| quantity(&container["usage"][name])).sum()
    };
    json!({"cpu": sum("cpu"), "memory": sum("memory")})
}

fn statuses(pod: &Value) -> impl Iterator<Item = &Value> {
    ["initContainerStatuses", "containerStatuses"].into_iter().flat_map(|list| pod.list(&["status", list]))
}

/// Returns the severity level of the pod's state, and a message with its cause. If the level is an error, the message is shown as it is. If
/// the level is a warning, the message may be replaced by a better one from an Event.
fn diagnose(pod: &Value) -> (Level, String) {
    let (phase, message) = (pod.text(&["status", "phase"]), pod.text(&["status", "message"]));
    let finalizers = Vec::from_iter(pod.list(&["metadata", "finalizers"]).iter().filter_map(Value::as_str));
    if pod.number(&["metadata", "deletionGracePeriodSeconds"]) == Some(0) && !finalizers.is_empty() {
        return (Level::Warning, format!("its deletion waits for the finalizers {}", finalizers.join(", ")));
    }
    if phase == "Succeeded" || pod.is_being_deleted() {
        return (Level::Idle, String::new());
    }
    if condition(pod, "Ready", "True").is_some() && phase != "Failed" {
        return (Level::Ok, String::new());
    }
    let failure = statuses(pod).find_map(failure);
    if phase == "Failed" {
        return (Level::Error, failure.filter(|_| message.is_empty()).unwrap_or_else(|| message.to_owned()));
    }
    // That preemption has not helped goes without saying.
    let unscheduled = condition(pod, "PodScheduled", "False").and_then(|why| why.split(" preemption: ").next());
    if let Some(why) = failure.or(unscheduled.map(str::to_owned)) {
        return (Level::Error, why);
    }
    let waiting = match pod.text(&["spec", "nodeName"]) {
        "" => Some("waiting for the scheduler"),
        _ => condition(pod, "Initialized", "False").or(condition(pod, "Ready", "False").filter(|_| phase == "Running")),
    };
    (Level::Warning, waiting.unwrap_or("waiting for its node to start it").to_owned())
}

fn failure(container: &Value) -> Option<String> {
    let (name, state) = (container.text(&["name"]), &container["state"]);
    let what = match state.text(&["waiting", "reason"]) {
        "" if state.number(&["terminated", "exitCode"])? != 0 => ended(&state["terminated"]),
        "" | "ContainerCreating" | "PodInitializing" => return None,
        "CrashLoopBackOff" => format!("keeps restarting: it {}", ended(&container["lastState"]["terminated"])),
        "ErrImagePull" | "ImagePullBackOff" => {
            format!("cannot pull {}: {}", container.text(&["image"]), pull_error(state.text(&["waiting", "message"])))
        }
        _ => format!("cannot start: {}", state.text(&["waiting", "message"])),
    };
    Some(format!("container {name} {what}"))
}

/// Returns the root cause of an image pull error, without the wrapping messages that each repeat the image's name.
fn pull_error(mut message: &str) -> &str {
    const LAYERS: [&str; 8] = [
        "Back-off",
        "ErrImagePull",
        "rpc error",
        "code = ",
        "failed to pull",
        "failed to resolve",
        "failed to do",
        "Head ",
    ];
    while LAYERS.iter().any(|layer| message.starts_with(layer))
        && let Some((_, cause)) = message.split_once(": ")
    {
        message = cause;
    }
    message
}

/// Describes a terminated container, without its termination message, which is the program's own output.
fn ended(terminated: &Value) -> String {
    match (terminated.text(&["reason"]), terminated.number(&["exitCode"])) {
        ("OOMKilled", _) => "ran out of memory".to_owned(),
        ("StartError", _) => format!("failed to start: {}", terminated.text(&["message"])),
        (_, Some(code)) => format!("exited with code {code}"),
        (_, None) => "exited".to_owned(),
    }
}
