//! Flags of `xebec secrets-encrypt`.

use clap::{Args, Subcommand};

use super::ClusterArgs;

/// Arguments of `xebec secrets-encrypt`.
#[derive(Args, Debug, Clone)]
pub struct SecretsEncryptArgs {
    #[command(subcommand)]
    pub command: SecretsEncryptCommand,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

#[derive(Subcommand, Debug, Clone)]
pub enum SecretsEncryptCommand {
    /// Show the encryption keys, and how many Secrets are encrypted with each.
    Status,
    /// Create a new key and re-encrypt every Secret with it.
    ///
    /// Safe to interrupt and run again: the old key is kept until no Secret uses it.
    RotateKeys,
    /// Replace the root key on all masters, and re-encrypt every Secret with a new key.
    ///
    /// Every master must respond. Safe to interrupt and run again.
    RotateRootKey,
}
