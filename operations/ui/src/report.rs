//! Formats the UI's rows as text for `xebec report`, and collects the logs of failing pods.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use health::on_one_line;
use serde_json::Value;

use crate::redact::KnownSecrets;
use crate::row::{Row, Rows};
use crate::sources;

/// The maximum number of rows of each kind in the report. Rows that need attention come first.
const MAX_ROWS: usize = 1000;
const MAX_LOGS: usize = 20;
const LOG_LIMITS: &str = "tailLines=100&limitBytes=65536";
const LOG_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the sections of the diagnostic report, each as a title and a text. There is one section for each kind of object in `rows`, with
/// one line for each object, up to `MAX_ROWS`.
pub fn sections(rows: &Rows, secrets: &KnownSecrets) -> Vec<(String, String)> {
    let mut kinds = BTreeMap::<&str, Vec<&Row>>::new();
    for row in rows.values() {
        kinds.entry(row.kind).or_default().push(row);
    }
    let sections = kinds.into_iter().map(|(kind, mut rows)| {
        rows.sort_by_key(|&row| Reverse((row.level, row.text("seen"))));
        let title = format!("{kind} ({} of {})", rows.len().min(MAX_ROWS), rows.len());
        (title, rows.into_iter().take(MAX_ROWS).map(|row| line(row, secrets)).collect())
    });
    sections.collect()
}

fn line(row: &Row, secrets: &KnownSecrets) -> String {
    let name = format!("{}/{}", row.namespace, row.name);
    let name = if row.kind == "Event" { &row.owner } else { name.trim_start_matches('/') };
    let mut line = format!("{name:<40} {:<12}", row.status);
    for (field, value) in row.fields.iter().filter(|(field, _)| *field != "uid") {
        let text = match value {
            Value::Null => continue,
            Value::String(text) => text.clone(),
            Value::Array(items) => Vec::from_iter(items.iter().filter_map(Value::as_str)).join(","),
            other => other.to_string(),
        };
        if !text.is_empty() {
            line += &format!(" {field}={text}");
        }
    }
    let mut line = on_one_line(&line).into_owned();
    for why in secrets.remove_from(&row.why).lines() {
        line += &format!("\n    {}", on_one_line(why));
    }
    line + "\n"
}

/// Returns a report section, as a title and the last log lines, for each failing container.
pub async fn pod_logs(sources: &sources::Sources, rows: &Rows) -> Vec<(String, String)> {
    let failing = rows.values().filter(|row| row.needs_attention() && !row.text("failing").is_empty());
    let logs = failing.take(MAX_LOGS).map(|pod| async move {
        let (namespace, name, container) = (&pod.namespace, &pod.name, pod.text("failing"));
        let path = format!("/api/v1/namespaces/{namespace}/pods/{name}/log?container={container}&{LOG_LIMITS}");
        let read = async {
            let request = http::Request::get(path).body(Vec::new().into()).map_err(kube::Error::HttpError)?;
            sources.client().send(request).await?.into_body().collect_bytes().await
        };
        let text = match tokio::time::timeout(LOG_TIMEOUT, read).await {
            Ok(Ok(bytes)) => String::from_utf8_lossy(&bytes).into_owned(),
            Ok(Err(error)) => sources::message(&error),
            Err(elapsed) => elapsed.to_string(),
        };
        (
            format!("Log of {namespace}/{name}, container {container}"),
            text.lines().map(|line| format!("    {}\n", on_one_line(line))).collect(),
        )
    });
    join_all(logs).await
}
