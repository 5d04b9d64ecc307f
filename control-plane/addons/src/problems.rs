//! Reports persistent problems of add-ons, as Events and in a health check.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::Duration;

use api_client::{EventRecorder, EventType};
use health::Check;
use tokio::time::Instant;

use crate::secrets;

/// How long an add-on's problem must last before it is reported, and the delay before the add-on is retried. The delay is needed because a
/// new CRD takes a moment to be served.
pub const RETRY: Duration = Duration::from_secs(2);

/// Tracks the add-ons' problems, each of which is a file name and a message.
#[derive(Default)]
pub struct Problems {
    /// The problems that were found in the current round of add-on reconciliation, each as a file name and a message.
    found: BTreeSet<(String, String)>,
    /// For each file with problems, the time since which it has had them.
    since: BTreeMap<String, Instant>,
    reported: BTreeSet<(String, String)>,
}

impl Problems {
    pub fn add(&mut self, file: &str, problem: impl Display) {
        let message = format!("{file}: {problem}").replace('\n', " ");
        self.found.insert((file.to_owned(), message));
    }

    pub fn has(&self, file: &str) -> bool {
        self.found.iter().any(|(found, _)| found == file)
    }

    /// Ends a round of reconciliation. Problems that have lasted long enough are reported, both as Events and in the health check `check`.
    /// Returns whether there are other problems that are still too recent to report.
    pub fn report(&mut self, events: &EventRecorder, check: &Check) -> bool {
        let found = std::mem::take(&mut self.found);
        let since = |file: &String| self.since.get(file).copied().unwrap_or_else(Instant::now);
        self.since = found.iter().map(|(file, _)| (file.clone(), since(file))).collect();
        let (lasting, new): (BTreeSet<_>, _) =
            found.into_iter().partition(|(file, _)| self.since[file].elapsed() >= RETRY);
        for (file, message) in lasting.difference(&self.reported) {
            events.record_about(secrets::reference(file), EventType::Warning, "ApplyFailed", message);
        }
        check.record_causes(lasting.iter().map(|(_, message)| message));
        self.reported = lasting;
        !new.is_empty()
    }
}
