//! Collects the possibly confidential values that are passed to workloads. A failure may quote any of them, so the report redacts them from
//! messages and logs.

use std::collections::BTreeSet;
use std::time::Duration;

use api_machinery::ObjectExt;
use base64::prelude::{BASE64_STANDARD, Engine};
use futures::future::join_all;
use kube::Client;
use serde_json::Value;

/// The minimum length of a value that is redacted. A shorter value would match parts of ordinary words.
const MIN_LENGTH: usize = 6;
/// The maximum number of Secrets and ConfigMaps that are read to find the values that the diagnostic report must redact.
const MAX_READS: usize = 200;
const READ_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Default)]
pub struct Confidential {
    values: BTreeSet<String>,
    /// The API paths of the Secrets and ConfigMaps that failing workloads use. These objects hold further values that must be redacted from
    /// the report.
    sources: BTreeSet<String>,
}

impl Confidential {
    /// Collects potentially confidential values at any depth of `spec`: environment variables, commands, arguments and HTTP headers. If the
    /// workload is failing, `failing_in` is its namespace, and the references to Secrets and ConfigMaps that hold further values are
    /// collected too.
    pub fn collect(&mut self, spec: &Value, failing_in: Option<&str>) {
        spec.list(&[]).iter().for_each(|item| self.collect(item, failing_in));
        for (field, value) in spec.as_object().into_iter().flatten() {
            let (items, name) = (value.list(&[]).iter(), value["secretName"].as_str().or(value["name"].as_str()));
            let mut refer = |resource: &str| {
                let path = |(namespace, name)| format!("/api/v1/namespaces/{namespace}/{resource}/{name}");
                self.sources.extend(failing_in.zip(name).map(path));
            };
            match field.as_str() {
                "secret" | "secretRef" | "secretKeyRef" => refer("secrets"),
                "configMapRef" | "configMapKeyRef" => refer("configmaps"),
                "command" | "args" => items.for_each(|word| self.add(word.text(&[]))),
                "env" | "httpHeaders" => items.for_each(|entry| self.add(entry.text(&["value"]))),
                _ => {}
            }
            self.collect(value, failing_in);
        }
    }

    fn add(&mut self, value: &str) {
        let assigned = value.lines().filter_map(|line| Some(line.split_once('=')?.1));
        let parts = value.lines().chain(assigned).map(str::trim);
        self.values.extend(parts.filter(|part| part.len() >= MIN_LENGTH).map(str::to_owned));
    }

    /// Returns the possibly confidential values that the diagnostic report must redact. They are the values collected so far, plus the data
    /// of those referenced Secrets and ConfigMaps that the user may read.
    pub async fn resolve(mut self, client: &Client) -> BTreeSet<String> {
        let reads = self.sources.iter().take(MAX_READS).map(async |path| {
            let request = http::Request::get(path).body(Vec::new()).ok()?;
            tokio::time::timeout(READ_TIMEOUT, client.request::<Value>(request)).await.ok()?.ok()
        });
        for object in join_all(reads).await.into_iter().flatten() {
            for (_, value) in object.map(&["data"]).into_iter().flatten() {
                self.add(value.text(&[]));
                if let ("Secret", Ok(bytes)) = (object.kind(), BASE64_STANDARD.decode(value.text(&[]))) {
                    self.add(&String::from_utf8_lossy(&bytes));
                }
            }
        }
        self.values
    }
}
