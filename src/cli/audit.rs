//! Flags of the audit log, named as kube-apiserver's.

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use api_server::{AuditConfig, AuditWebhookConfig};
use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser};

use super::node_loss::time;
use super::security::webhook;

/// Flags of the audit log.
#[derive(Args, Debug, Clone)]
pub struct AuditArgs {
    /// Audit policy file (audit.k8s.io/v1) [default: writes by clients, sessions in pods, and reads of Secrets, without bodies].
    #[arg(long, value_name = "FILE")]
    pub audit_policy_file: Option<PathBuf>,
    /// Path of the audit log: a file, - for standard output, or empty to disable it [default: server/audit.log in the data
    /// directory].
    #[arg(long, value_name = "FILE", value_parser = OsStringValueParser::new().map(PathBuf::from))]
    pub audit_log_path: Option<PathBuf>,
    /// Size in megabytes at which the audit log is rotated; 0 turns rotation off.
    #[arg(long, value_name = "MB", default_value_t = 10)]
    pub audit_log_maxsize: u64,
    /// Days after which rotated audit logs are deleted; 0 keeps them.
    #[arg(long, value_name = "DAYS", default_value_t = 0)]
    pub audit_log_maxage: u64,
    /// Number of rotated audit logs to keep; 0 keeps all.
    #[arg(long, value_name = "NUMBER", default_value_t = 5)]
    pub audit_log_maxbackup: usize,
    /// Compress rotated audit logs with gzip.
    #[arg(long, value_name = "BOOL", value_parser = super::boolean, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    audit_log_compress: Option<bool>,
    /// Kubeconfig of a webhook that also gets the audit events, in batches.
    #[arg(long, value_name = "FILE")]
    audit_webhook_config_file: Option<PathBuf>,
    /// Events that may wait for the webhook; further ones are dropped and counted.
    #[arg(long, value_name = "NUMBER", default_value = "10000")]
    audit_webhook_batch_buffer_size: NonZeroUsize,
    /// Events in a batch at most.
    #[arg(long, value_name = "NUMBER", default_value = "400")]
    audit_webhook_batch_max_size: NonZeroUsize,
    /// How long a batch that is not full waits.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = time)]
    audit_webhook_batch_max_wait: Duration,
    /// Wait before a batch that failed is sent again.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = time)]
    audit_webhook_initial_backoff: Duration,
}

impl AuditArgs {
    /// Builds the audit configuration, or returns `None` if audit events have no destination. `server` is `DATA_DIR/server`.
    pub fn config(&self, server: &Path) -> Result<Option<AuditConfig>> {
        let path = self.audit_log_path.clone().unwrap_or_else(|| server.join("audit.log"));
        let webhook = webhook("--audit-webhook-config-file", self.audit_webhook_config_file.as_deref())?;
        // The start creates the folders that are missing.
        if let Some(existing) = path.ancestors().skip(1).find(|folder| folder.exists()) {
            ensure!(existing.is_dir(), "--audit-log-path: {} is not a directory", existing.display());
        }
        let is_on = webhook.is_some() || !path.as_os_str().is_empty();
        Ok(is_on.then(|| AuditConfig {
            policy_file: self.audit_policy_file.clone(),
            path,
            max_size_megabytes: self.audit_log_maxsize,
            max_age_days: self.audit_log_maxage,
            max_backups: self.audit_log_maxbackup,
            compress: self.audit_log_compress == Some(true),
            webhook: webhook.map(|webhook| AuditWebhookConfig {
                webhook,
                buffer_size: self.audit_webhook_batch_buffer_size.get(),
                max_batch_size: self.audit_webhook_batch_max_size.get(),
                max_batch_wait: self.audit_webhook_batch_max_wait,
                backoff: self.audit_webhook_initial_backoff,
            }),
        }))
    }
}
