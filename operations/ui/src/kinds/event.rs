//! Builds the row of an Event. What a probe or a hook has printed is left out, because it may hold the value of any Secret.

use api_machinery::ObjectExt;
use serde_json::Value;

use crate::row::{Level, Row, key};

/// How a node begins its own account of a failed probe.
const OF_THE_NODE: [&str; 7] = [
    "HTTP probe failed with statuscode",
    "Get \"",
    "dial tcp",
    "command timed out",
    "service unhealthy (responded with",
    "timeout: health rpc did not complete",
    "error: failed to connect service",
];

pub fn describe(mut row: Row, event: &Value) -> Row {
    let about = |field: &str| event.text(&["involvedObject", field]);
    row.owner = key(about("kind"), about("namespace"), about("name"));
    let times = [&event["series"]["lastObservedTime"], &event["lastTimestamp"], &event["eventTime"]];
    let seen = times.into_iter().find_map(Value::as_str).unwrap_or(event.creation_timestamp());
    let count = event.number(&["series", "count"]).or(event.number(&["count"]));
    let level = if event["type"] == "Warning" { Level::Warning } else { Level::Idle };
    let reason = event.text(&["reason"]);
    row.status(level, reason)
        .why(without_output(reason, event.text(&["message"])))
        .with("uid", about("uid"))
        .with("container", about("fieldPath").split(['{', '}']).nth(1))
        .with("seen", seen)
        .with("count", count.unwrap_or(1))
}

fn without_output(reason: &str, message: &str) -> String {
    match reason {
        "FailedPostStartHook" => "PostStartHook failed".to_owned(),
        "FailedPreStopHook" => "PreStopHook failed".to_owned(),
        "Unhealthy" | "ProbeWarning" => without_probe_output(message).unwrap_or_else(|| message.to_owned()),
        _ => message.to_owned(),
    }
}

/// Returns `None` if the message has no output, as when the probe could not run.
fn without_probe_output(message: &str) -> Option<String> {
    let marks = [" probe failed: ", " probe warning: "].into_iter();
    let (head, output) = message.split_at(marks.filter_map(|mark| Some(message.find(mark)? + mark.len())).min()?);
    let own = output.lines().next().filter(|line| OF_THE_NODE.iter().any(|start| line.starts_with(start)));
    (!output.is_empty()).then(|| format!("{head}{}", own.unwrap_or("[`kubectl events` has its output]")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn output_of_probes_and_hooks_is_left_out_and_the_words_of_the_node_are_kept() {
        let why = |reason, message| describe(Row::default(), &json!({"reason": reason, "message": message})).why;
        for (reason, message) in [
            ("Unhealthy", "Readiness probe failed: + login hunter2"),
            ("Unhealthy", "(combined from similar events): Liveness probe failed: dial tcp: refused\nhunter2"),
            ("ProbeWarning", "Startup probe warning: Probe terminated redirects, Response body: hunter2"),
            ("FailedPreStopHook", "Exec lifecycle hook ([sh]) failed, message: \"hunter2\""),
        ] {
            assert!(!why(reason, message).contains("hunter2"), "{message}");
        }
        for message in ["Readiness probe failed: HTTP probe failed with statuscode: 500", "Liveness probe failed: "] {
            assert_eq!(why("Unhealthy", message), message);
        }
    }
}
