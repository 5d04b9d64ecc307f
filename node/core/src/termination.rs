//! The node's own decision to terminate a pod permanently, with its reason. A file keeps the decision across agent restarts, until the
//! pod's status in the API shows it.
//!
//! Upstream: `KillPodOptions` in `pkg/kubelet/pod_workers.go`. The kubelet keeps no such file.

use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use file_util::atomic_file;
use serde::{Deserialize, Serialize};

/// The status reason of an evicted pod. The containers and logs of such a pod are removed to free disk space.
const EVICTED: &str = "Evicted";

/// The node's decision to terminate a pod and mark it Failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Termination {
    /// The pod's `status.reason`. If it is `Evicted`, the pod's containers and logs are removed too.
    pub reason: String,
    /// The message for the terminated pod's `status.message`.
    pub message: String,
    /// A grace period that can shorten the pod's own grace period, but never extend it.
    pub grace_period: Option<Duration>,
    pub disruption: Option<Disruption>,
}

/// The reason and message of a pod's `DisruptionTarget` condition, which is added to the status together with the pod's final phase.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disruption {
    pub reason: String,
    pub message: String,
}

impl Termination {
    /// Creates a termination with the pod's own grace period and no `DisruptionTarget` condition.
    pub fn new(reason: &str, message: &str) -> Termination {
        Termination { reason: reason.into(), message: message.into(), grace_period: None, disruption: None }
    }

    /// Merges this termination with a later one. The first reason is kept; the later termination can only shorten the grace period.
    pub fn followed_by(&self, later: &Termination) -> Termination {
        Termination { grace_period: self.grace_period.into_iter().chain(later.grace_period).min(), ..self.clone() }
    }

    pub fn is_eviction(&self) -> bool {
        self.reason == EVICTED
    }
}

/// A directory with one record file for each pod that the node has terminated and that the API does not yet show as terminated. The record
/// cannot be kept in the pod's own directory, because that directory is removed with the pod's volumes.
#[derive(Clone)]
pub struct Records(PathBuf);

impl Records {
    pub fn new(data_dir: &Path) -> Records {
        Records(data_dir.join("terminations"))
    }

    pub fn read(&self, uid: &str) -> Option<Termination> {
        serde_json::from_slice(&std::fs::read(self.0.join(uid)).ok()?).ok()
    }

    /// Writes a pod's termination record and returns whether that succeeded. A failure does not block the termination, whose cause may be a
    /// full disk.
    pub async fn write(&self, uid: &str, termination: &Termination) -> bool {
        let (directory, path) = (self.0.clone(), self.0.join(uid));
        let text = serde_json::to_vec(termination);
        let write = move || -> io::Result<()> {
            std::fs::create_dir_all(directory)?;
            Ok(atomic_file::write(&path, text?, 0o644)?)
        };
        let written = tokio::task::spawn_blocking(write).await;
        let written = written.unwrap_or_else(|error| Err(error.into()));
        if let Err(error) = &written {
            tracing::info!(%error, "failed to record why the pod ends");
        }
        written.is_ok()
    }

    pub fn remove(&self, uid: &str) {
        let _ = std::fs::remove_file(self.0.join(uid));
    }

    /// Removes the termination records of all pods whose UID is not in `uids`.
    pub fn retain(&self, uids: &HashSet<String>) {
        for entry in std::fs::read_dir(&self.0).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if !uids.contains(name.trim_end_matches(atomic_file::DRAFT)) {
                self.remove(&name);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn within(seconds: u64, reason: &str) -> Termination {
        Termination { grace_period: Some(Duration::from_secs(seconds)), ..Termination::new(reason, "why") }
    }

    #[test]
    fn second_request_to_terminate_a_pod_can_only_shorten_its_grace_period() {
        let first = Termination::new("first", "why");
        let both = first.followed_by(&within(10, "second"));
        assert_eq!(both, within(10, "first"));
        assert_eq!(both.followed_by(&within(20, "third")), both);
    }

    #[tokio::test]
    async fn saved_decision_to_terminate_a_pod_survives_an_agent_restart_and_is_removed_with_the_pod() {
        let directory = tempfile::tempdir().expect("a directory");
        for uid in ["a", "b"] {
            let records = Records::new(directory.path());
            assert!(records.write(uid, &within(1, EVICTED)).await);
        }
        let records = Records::new(directory.path());
        records.retain(&HashSet::from(["a".to_string()]));
        assert_eq!(records.read("a"), Some(within(1, EVICTED)));
        assert_eq!(records.read("b"), None);
    }
}
