//! cluster-import: converts another Kubernetes cluster's datastore and keys for Xebec (ADR 0092).
//!
//! The caller feeds a [`Converter`] every key of the source, and stores what it returns. Each value is decrypted (`encryption`), converted
//! to the stored version (`versions`), and noted in a [`Survey`], from which the cluster's settings and the report come. None of that
//! writes a file or knows Xebec's store. [`migrate`] then moves each machine, and retires the old add-ons.

mod components;
mod convert;
mod credentials;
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
