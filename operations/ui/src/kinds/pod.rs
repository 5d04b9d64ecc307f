//! Builds the web UI's row for a pod, including the reason from the pod's status why it is not running.

use api_machinery::{ObjectExt, Timestamp, pod_columns};
use serde_json::{Value, json};

use super::{condition, quantity};
use crate::redact::on_one_line;
use crate::row::{Level, Row};

/// The number of restarts from which a container that runs again counts as crashing.
const CRASHES: i64 = 3;
/// The exit codes of a container that has stopped on request, was killed by SIGKILL or SIGTERM, or was lost by its runtime.
const CODES_OF_A_REBOOT: [i64; 4] = [0, 137, 143, 255];
/// How long a container must run to count as recovered, as for the kubelet's backoff.
pub const RECOVERY_SECONDS: i64 = 600;

pub fn describe(row: Row, pod: &Value) -> Row {
    // The columns of `kubectl get pods`: name, ready, status, and more.
    let cells = (pod_columns().cells)(pod, Timestamp::UNIX_EPOCH);
    let (mut level, mut why) = diagnose(pod);
    let crashing = statuses(pod).filter(|container| level == Level::Ok && is_crashing(container));
    let crashing = crashing.max_by_key(|container| last_run(container).text(&["finishedAt"]));
    if let Some(container) = crashing {
        (level, why) =
            (Level::Warning, format!("container {} {}", container.text(&["name"]), restarting(pod, container)));
    }
    let lists = ["containers", "initContainers", "ephemeralContainers"];
    let containers = lists.into_iter().flat_map(|list| pod.list(&["spec", list]));
    // The page opens the log of the first.
    let mut names = Vec::from_iter(containers.clone().map(|container| container.text(&["name"])));
    let first = initializing(pod).or(pod.annotation("kubectl.kubernetes.io/default-container"));
    names.sort_by_key(|&name| Some(name) != first);
    let claims = pod.list(&["spec", "volumes"]).iter().filter_map(|volume| match volume.map(&["ephemeral"]) {
        Some(_) => Some(format!("{}-{}", pod.name(), volume.text(&["name"]))),
        None => volume["persistentVolumeClaim"]["claimName"].as_str().map(str::to_owned),
    });
    let runs = statuses(pod).chain(pod.list(&["status", "ephemeralContainerStatuses"])).map(|status| {
        let (is_running, has_previous) = (status["state"]["running"].is_object(), last_run(status).is_object());
        json!({"name": status["name"], "id": status["containerID"], "isRunning": is_running, "hasPrevious": has_previous})
    });
    let failing = crashing.or_else(|| statuses(pod).find(|container| failure(pod, container).is_some()));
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
        .with("crashed", crashing.map(|container| last_run(container).text(&["finishedAt"])))
        .with("failedRunStarted", failing.and_then(start_of_failed_run))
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

/// Returns the name of the init container for which the pod waits.
fn initializing(pod: &Value) -> Option<&str> {
    condition(pod, "Initialized", "False")?;
    let mut all = pod.list(&["status", "initContainerStatuses"]).iter();
    Some(all.rfind(|container| container["state"]["running"].is_object())?.text(&["name"]))
}

fn last_run(container: &Value) -> &Value {
    &container["lastState"]["terminated"]
}

/// Returns whether a running container has been restarted often. Each reboot counts as a restart too, so its last run must have been
/// short, or have failed by itself. A short run counts with any exit code, since a container that fails its liveness probe may exit with 0.
fn is_crashing(container: &Value) -> bool {
    let last = last_run(container);
    let second = |field: &str| Some(last.text(&[field]).parse::<Timestamp>().ok()?.as_second());
    let length = second("finishedAt").zip(second("startedAt")).map(|(end, start)| end - start);
    let has_failed = last["reason"] == "OOMKilled"
        || last.number(&["exitCode"]).is_some_and(|code| !CODES_OF_A_REBOOT.contains(&code));
    container["state"]["running"].is_object()
        && container.number(&["restartCount"]) >= Some(CRASHES)
        && length.is_some_and(|length| length < RECOVERY_SECONDS || has_failed)
}

/// Returns when a container last started, if all that is known against it is how that run ended.
fn start_of_failed_run(container: &Value) -> Option<&str> {
    let state = &container["state"];
    let run = if state["waiting"]["reason"] == "CrashLoopBackOff" { last_run(container) } else { &state["terminated"] };
    run["startedAt"].as_str()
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
    let failure = statuses(pod).find_map(|container| failure(pod, container));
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

fn failure(pod: &Value, container: &Value) -> Option<String> {
    let (name, state) = (container.text(&["name"]), &container["state"]);
    let what = match state.text(&["waiting", "reason"]) {
        "" if state.number(&["terminated", "exitCode"])? != 0 => ended(pod, container, &state["terminated"]),
        "" | "ContainerCreating" | "PodInitializing" => return None,
        "CrashLoopBackOff" => restarting(pod, container),
        "ErrImagePull" | "ImagePullBackOff" => {
            format!("cannot pull {}: {}", container.text(&["image"]), pull_error(state.text(&["waiting", "message"])))
        }
        // A kubelet quotes the hook's output, which may hold the value of any Secret.
        "PostStartHookError" if !state.text(&["waiting", "message"]).starts_with("PostStartHook failed") => {
            "cannot start: PostStartHook failed".to_owned()
        }
        "RunContainerError" => {
            format!("cannot start{}: {}", program(pod, container), on_one_line(state.text(&["waiting", "message"])))
        }
        _ => format!("cannot start: {}", state.text(&["waiting", "message"])),
    };
    Some(format!("container {name} {what}"))
}

fn restarting(pod: &Value, container: &Value) -> String {
    format!("keeps restarting: it {}", ended(pod, container, last_run(container)))
}

/// Returns the first word of a container's `command` after a space, or nothing. The runtime's messages quote the command with its
/// variables expanded, so it is redacted there.
fn program(pod: &Value, status: &Value) -> String {
    let mut all = ["initContainers", "containers"].into_iter().flat_map(|list| pod.list(&["spec", list]));
    let command = all.find(|container| container["name"] == status["name"]).and_then(|own| own["command"][0].as_str());
    let word = command.and_then(|command| command.split_whitespace().next()).filter(|word| !word.contains('='));
    word.map(|word| format!(" {word}")).unwrap_or_default()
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
fn ended(pod: &Value, container: &Value, terminated: &Value) -> String {
    match (terminated.text(&["reason"]), terminated.number(&["exitCode"])) {
        ("OOMKilled", _) => "ran out of memory".to_owned(),
        ("StartError", _) => {
            format!("failed to start{}: {}", program(pod, container), on_one_line(terminated.text(&["message"])))
        }
        (_, Some(code)) => format!("exited with code {code}"),
        (_, None) => "exited".to_owned(),
    }
}
