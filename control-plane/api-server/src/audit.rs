//! The audit log: one line of JSON (an `audit.k8s.io/v1` Event) for each stage of a request that the audit policy selects.
//!
//! The module `policy` decides how much of a request is recorded, based on what is known once the request is authenticated. `record` tracks
//! one request, and `event` defines the content of a line. `log` writes the lines to a file, and `webhook` sends them to a webhook.
//! Requests never wait for the disk: lines go through a bounded queue, and those that do not fit are dropped and counted.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/audit`.

mod allowance;
mod event;
mod log;
mod policy;
mod record;
mod webhook;

use std::path::PathBuf;
use std::sync::Arc;

use auth::{RequestInfo, UserInfo};
use component_metrics::Component::ApiServer;
use component_metrics::CounterVec;

pub(crate) use record::{Received, Record};

use allowance::Allowance;
use log::Log;
pub(crate) use log::LogWriter;
use policy::Policy;
pub use policy::PolicyError;
pub use webhook::AuditWebhookConfig;
use webhook::WebhookBackend;

/// The destination and policy of the audit log. The defaults are those of kube-apiserver, except that auditing is on.
#[derive(Clone, Debug)]
pub struct AuditConfig {
    /// The file with an `audit.k8s.io/v1` Policy. Without this file, a built-in policy applies. It records writes, sessions and reads of Secrets that
    /// come from outside this process, except for routine requests such as Lease renewals.
    pub policy_file: Option<PathBuf>,
    /// The path of the log file. `-` is standard output, and an empty path disables the log.
    pub path: PathBuf,
    /// The size in megabytes at which the log file is rotated. With 0, it is never rotated.
    pub max_size_megabytes: u64,
    /// The age in days at which rotated files are deleted. With 0, they are never deleted for their age.
    pub max_age_days: u64,
    /// The number of rotated files that are kept. With 0, all are kept.
    pub max_backups: usize,
    /// Whether rotated audit log files are compressed with gzip.
    pub compress: bool,
    /// The webhook to which audit events are also sent.
    pub webhook: Option<AuditWebhookConfig>,
}

impl AuditConfig {
    /// Loads the policy as the server does at startup, and returns the fields in it that are ignored.
    ///
    /// # Errors
    ///
    /// Fails if the policy cannot be used.
    pub fn check_policy(&self) -> Result<Vec<String>, AuditError> {
        Ok(self.policy()?.unknown_fields())
    }

    fn policy(&self) -> Result<Policy, AuditError> {
        self.policy_file.as_deref().map_or_else(|| Ok(Policy::standard()), Policy::load)
    }
}

/// The reason why the audit log cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum AuditError {
    #[error("failed to read audit policy {}: {source}", path.display())]
    Read { path: PathBuf, source: std::io::Error },
    #[error("invalid audit policy {}: {source}", path.display())]
    Policy { path: PathBuf, source: PolicyError },
    #[error("failed to write audit log {}: {source}", path.display())]
    Write { path: PathBuf, source: std::io::Error },
}

static EVENTS: CounterVec<0> = ApiServer.counter("apiserver_audit_event_total", "Events of the audit log", []);
static ERRORS: CounterVec<0> =
    ApiServer.counter("apiserver_audit_error_total", "Events of the audit log that were lost", []);

/// Registers the audit counters, so that they are exported before the first event.
pub(crate) fn register_metrics() {
    EVENTS.with([]);
    ERRORS.with([]);
}

/// The audit policy and the audit log. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Auditor(Arc<Shared>);

struct Shared {
    policy: Policy,
    /// Whether the audit policy also applies to requests from within this process, such as those of the scheduler and the controllers.
    in_process: bool,
    /// Only the built-in policy has one, and leaves out scrapes of nodes. An administrator's records what it says.
    allowance: Option<Arc<Allowance>>,
    log: Log,
}

impl Auditor {
    /// Loads the policy and opens the audit log. Nothing is written until the caller runs the returned writer.
    ///
    /// # Errors
    ///
    /// Fails if the policy or the log file cannot be used.
    pub fn open(config: &AuditConfig) -> Result<(Self, LogWriter), AuditError> {
        let policy = config.policy()?;
        let (log, writer) = Log::open(config)?;
        let allowance = config.policy_file.is_none().then(Arc::default);
        let shared = Shared { policy, in_process: config.policy_file.is_some(), allowance, log };
        Ok((Self(Arc::new(shared)), writer))
    }

    /// Starts the audit record of a request, if the policy selects the request. `user` is the authenticated user, or `None` if there is
    /// none.
    pub fn begin(
        &self,
        user: Option<&Arc<UserInfo>>,
        info: &RequestInfo,
        received: &Received<'_>,
    ) -> Option<Box<Record>> {
        if received.in_process && !self.0.in_process {
            return None;
        }
        let audit_config = self.0.policy.evaluate(user.map(Arc::as_ref), info)?;
        Some(Box::new(Record::new(self.0.log.clone(), self.0.allowance.clone(), audit_config, user, info, received)))
    }

    /// Returns the audit webhook's backend, if one is configured. It sends nothing until the caller runs it.
    pub fn webhook(&self) -> Option<Arc<WebhookBackend>> {
        self.0.log.webhook.clone()
    }

    /// Returns why the log's last events were lost, if they were.
    pub fn recent_loss(&self) -> Option<String> {
        self.0.log.loss.recent_cause()
    }

    /// Waits until everything that was recorded before is written.
    pub async fn flush(&self) {
        self.0.log.flush().await;
    }
}

#[cfg(test)]
mod tests;
