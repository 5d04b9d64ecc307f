//! The audit log: who did what when, one line of JSON (`audit.k8s.io/v1` Event) for each stage of a request that the
//! policy asks for.
//!
//! `policy` decides from what is known when a request's sender is; `record` tracks one request; `event` is the line;
//! `log` writes and `webhook` sends. Requests never wait for the disk: lines go through a bounded queue, and what does not fit is counted.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/audit`.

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

use log::Log;
pub(crate) use log::LogWriter;
use policy::Policy;
pub use policy::PolicyError;
pub use webhook::AuditWebhookConfig;
use webhook::WebhookBackend;

/// Where the audit log goes, and what is in it. The defaults are kube-apiserver's, but that it is on.
#[derive(Clone, Debug)]
pub struct AuditConfig {
    /// A Policy of `audit.k8s.io/v1`; without it writes from outside of this process and reads of Secrets are recorded.
    pub policy_file: Option<PathBuf>,
    /// `-` is standard output, and an empty one is no log.
    pub path: PathBuf,
    /// Megabytes at which the file is put aside.
    pub max_size_megabytes: u64,
    /// Days after which old files are deleted; 0 never.
    pub max_age_days: u64,
    /// Old files that are kept; 0 all.
    pub max_backups: usize,
    /// Whether old files are compressed with gzip.
    pub compress: bool,
    /// Where the events go besides.
    pub webhook: Option<AuditWebhookConfig>,
}

impl AuditConfig {
    /// Reads the policy as a start does, and returns the fields of it that are ignored.
    ///
    /// # Errors
    /// When the policy cannot be used.
    pub fn check_policy(&self) -> Result<Vec<String>, AuditError> {
        Ok(self.policy()?.unknown_fields())
    }

    fn policy(&self) -> Result<Policy, AuditError> {
        self.policy_file
            .as_deref()
            .map_or_else(|| Ok(Policy::standard()), Policy::load)
    }
}

/// Why there can be no audit log.
#[derive(Debug, thiserror::Error)]
pub enum AuditError {
    #[error("failed to read audit policy {}: {source}", path.display())]
    Read {
        path: PathBuf,
        source: std::io::Error,
    },
    #[error("invalid audit policy {}: {source}", path.display())]
    Policy { path: PathBuf, source: PolicyError },
    #[error("failed to write audit log {}: {source}", path.display())]
    Write {
        path: PathBuf,
        source: std::io::Error,
    },
}

static EVENTS: CounterVec<0> =
    ApiServer.counter("apiserver_audit_event_total", "Events of the audit log", []);
static ERRORS: CounterVec<0> = ApiServer.counter(
    "apiserver_audit_error_total",
    "Events of the audit log that were lost",
    [],
);

/// Shows the counters before their first event.
pub(crate) fn register_metrics() {
    EVENTS.with([]);
    ERRORS.with([]);
}

/// The policy and the log. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Auditor(Arc<Shared>);

struct Shared {
    policy: Policy,
    /// Whether callers in this process (scheduler, controllers) are subject to the policy too.
    in_process: bool,
    log: Log,
}

impl Auditor {
    /// Nothing is written until the caller runs the writer.
    ///
    /// # Errors
    /// When the policy or the log's file cannot be used.
    pub fn open(config: &AuditConfig) -> Result<(Self, LogWriter), AuditError> {
        let policy = config.policy()?;
        let (log, writer) = Log::open(config)?;
        let shared = Shared {
            policy,
            in_process: config.policy_file.is_some(),
            log,
        };
        Ok((Self(Arc::new(shared)), writer))
    }

    /// Begins the record of a request, if the policy wants one. `user` is who was authenticated; none if nobody was.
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
        Some(Box::new(Record::new(
            self.0.log.clone(),
            audit_config,
            user,
            info,
            received,
        )))
    }

    /// It sends nothing until the caller runs it.
    pub fn webhook(&self) -> Option<Arc<WebhookBackend>> {
        self.0.log.webhook.clone()
    }

    /// Waits until everything that was recorded before is written.
    pub async fn flush(&self) {
        self.0.log.flush().await;
    }
}

#[cfg(test)]
mod tests;
