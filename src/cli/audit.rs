//! Flags of the audit log, named as kube-apiserver's.

use std::path::{Path, PathBuf};

use clap::Args;

/// Flags of the audit log.
#[derive(Args, Debug, Clone)]
pub struct AuditArgs {
    /// Audit policy file (audit.k8s.io/v1) [default: writes by clients, and reads of Secrets, without bodies].
    #[arg(long, value_name = "FILE")]
    pub audit_policy_file: Option<PathBuf>,
    /// Path of the audit log: a file, - for standard output, or empty to disable it [default: server/audit.log in the data
    /// directory].
    #[arg(long, value_name = "FILE")]
    pub audit_log_path: Option<PathBuf>,
    /// Size in megabytes at which the audit log is rotated.
    #[arg(long, value_name = "MB", default_value_t = 10)]
    pub audit_log_maxsize: u64,
    /// Days after which rotated audit logs are deleted; 0 keeps them.
    #[arg(long, value_name = "DAYS", default_value_t = 0)]
    pub audit_log_maxage: u64,
    /// Number of rotated audit logs to keep; 0 keeps all.
    #[arg(long, value_name = "NUMBER", default_value_t = 5)]
    pub audit_log_maxbackup: usize,
}

impl AuditArgs {
    /// The configuration that the flags mean; none turns the log off. `server` is `DATA_DIR/server`.
    pub fn config(&self, server: &Path) -> Option<api_server::AuditConfig> {
        let path = match &self.audit_log_path {
            Some(path) if path.as_os_str().is_empty() => return None,
            Some(path) => path.clone(),
            None => server.join("audit.log"),
        };
        Some(api_server::AuditConfig {
            policy_file: self.audit_policy_file.clone(),
            path,
            max_size_megabytes: self.audit_log_maxsize,
            max_age_days: self.audit_log_maxage,
            max_backups: self.audit_log_maxbackup,
        })
    }
}
