//! admin: the commands that work through the API of a running cluster, from `xebec status` to `xebec undo`.
//!
//! `cluster` finds the cluster and a master that is ready; each other module is one command, or a helper of several. They print for
//! a person, and report the step that failed as an `anyhow` chain. The binary turns flags into their options.

pub mod certificate;
pub mod cluster;
mod credentials;
pub mod errors;
pub mod explain_connection;
pub mod history;
pub mod key_rotation;
pub mod kubeconfig;
pub mod kubernetes_version;
pub mod member;
pub mod poll;
pub mod prompt;
pub mod report;
pub mod status;
pub mod token;

/// The format in which a command prints its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    Text,
    Json,
}
