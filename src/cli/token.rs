//! Flags of `xebec token`.

use clap::{Args, Subcommand, ValueEnum};
use masters::join_token::Role;

use super::ClusterArgs;

/// Arguments of `xebec token`.
#[derive(Args, Debug, Clone)]
pub struct TokenArgs {
    #[command(subcommand)]
    pub command: TokenCommand,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

#[derive(Subcommand, Debug, Clone)]
pub enum TokenCommand {
    /// Create a token and print it. Keep it secret: anyone who has it can join.
    Create {
        /// Role that the token can join as.
        #[arg(long, value_enum, default_value_t = TokenRole::Agent)]
        role: TokenRole,
        /// How long the token is valid, e.g. 30m, 24h; 0 never expires.
        #[arg(long, value_name = "TIME", default_value = "24h")]
        ttl: String,
        /// Description, shown by `xebec token list`.
        #[arg(long, default_value = "")]
        description: String,
    },
    /// Set, change or disable the cluster's pre-shared token. Machines that have already joined are not affected.
    Rotate {
        /// The new token. Prefer the environment variable to the flag.
        #[arg(
            long,
            value_name = "TOKEN",
            env = "XEBEC_NEW_TOKEN",
            hide_env_values = true,
            required_unless_present = "disable"
        )]
        new_token: Option<String>,
        /// Accept the token no longer, and set no new one.
        #[arg(long, conflicts_with = "new_token")]
        disable: bool,
        /// Change the token of --agent-token, not that of --token.
        #[arg(long)]
        agent: bool,
    },
    /// Replace the server token, which decrypts snapshots, and print the new one. Run it on a master.
    ///
    /// It also replaces the root key, the key of Secrets and the pre-shared tokens, and ends with a snapshot. Every master must respond.
    /// Safe to interrupt and run again.
    RotateServer,
    /// List the tokens, without their secrets.
    List,
    /// Delete a token. Nodes that have already joined are not affected.
    Delete {
        /// The token, or the six characters of its id.
        token: String,
    },
}

/// The role in which a machine may join with a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum TokenRole {
    Agent,
    Server,
    Witness,
}

impl From<TokenRole> for Role {
    fn from(role: TokenRole) -> Self {
        match role {
            TokenRole::Agent => Self::Agent,
            TokenRole::Server => Self::Server,
            TokenRole::Witness => Self::Witness,
        }
    }
}
