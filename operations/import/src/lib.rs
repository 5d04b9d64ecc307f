//! cluster-import: converts another Kubernetes cluster's datastore and keys for Xebec (ADR 0092).
//!
//! The caller passes every key of the source cluster to a [`Converter`], and stores what the converter returns. Each value is decrypted
//! (`encryption`) and converted to its storage version (`versions`). Findings about it are collected in a [`Survey`], from which the new
//! cluster's settings and the import report are derived. None of these steps writes a file or depends on Xebec's store.
//!
//! Afterwards, [`migrate`] switches each machine from k3s or kubeadm to Xebec, and removes the old cluster's add-ons.

mod components;
mod convert;
mod credentials;
mod dependents;
mod encryption;
mod kine;
pub mod migrate;
mod report;
mod settings;
mod survey;
/// The directory of kubeadm's CAs and keys.
pub const KUBEADM_PKI: &str = "/etc/kubernetes/pki";

#[cfg(test)]
mod tests;
mod versions;

pub use convert::{ConvertError, Converter};
pub use credentials::{Credentials, CredentialsError};
pub use encryption::{EncryptionConfig, EncryptionError};
pub use kine::{Kine, KineError};
pub use report::{K3S_SYSCTLS, Report};
pub use settings::SettingsError;
pub use survey::{Survey, SurveyError};
