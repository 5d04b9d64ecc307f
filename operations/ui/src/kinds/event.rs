//! Builds the row of an Event. What a probe or a hook has printed is left out, because it may hold the value of any Secret.

use api_machinery::ObjectExt;
use serde_json::Value;

use crate::redact::on_one_line;
use crate::row::{Level, Row, key};

/// The usual causes of a failed probe. Only these words are shown, because a command's output can look like the node's own message.
const CAUSES: [&str; 5] =
    ["connection refused", "context deadline exceeded", "i/o timeout", "command timed out", "service unhealthy"];
const STATUS_CODE: &str = "HTTP probe failed with statuscode: ";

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
        "Failed" => on_one_line(message),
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
    let has_code = output.strip_prefix(STATUS_CODE).is_some_and(|code| code.parse::<u16>().is_ok());
    let cause = has_code.then_some(output).or_else(|| CAUSES.into_iter().find(|cause| output.contains(cause)));
    (!output.is_empty()).then(|| format!("{head}{}", cause.unwrap_or("[`kubectl events` has its output]")))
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
            ("Unhealthy", "Liveness probe failed: Get \"http://db/hunter2\": dial tcp: connection refused"),
            ("Unhealthy", "Liveness probe failed: HTTP probe failed with statuscode: 500 for hunter2"),
            ("ProbeWarning", "Startup probe warning: Probe terminated redirects, Response body: hunter2"),
            ("FailedPreStopHook", "Exec lifecycle hook ([sh]) failed, message: \"hunter2\""),
        ] {
            assert!(!why(reason, message).contains("hunter2"), "{message}");
        }
        for message in ["Readiness probe failed: HTTP probe failed with statuscode: 500", "Liveness probe failed: "] {
            assert_eq!(why("Unhealthy", message), message);
        }
        let refused = "Liveness probe failed: dial tcp 10.42.0.2:80: connect: connection refused";
        assert_eq!(why("Unhealthy", refused), "Liveness probe failed: connection refused");
    }
}
