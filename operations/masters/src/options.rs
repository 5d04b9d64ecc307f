//! The options that a master's flags set for joining and for the cluster's settings.

use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{Context, Result};
use cluster_settings::Values;

use crate::join_token::Token;
use crate::pre_shared::{PreSharedToken, Scope};

#[derive(Default)]
pub struct Options {
    pub data_dir: PathBuf,
    /// The URL of a master whose cluster to join.
    pub join: Option<String>,
    pub token: Option<String>,
    pub agent_token: Option<String>,
    pub disable_agent: bool,
    pub disable_local_storage: bool,
    /// The values of the cluster settings that this master's command-line flags set, keyed by flag name.
    pub settings: Values,
    /// Whether a new cluster uses IPv6 if the flags name no address range.
    pub suggests_ipv6: bool,
    /// The addresses of the master's node, each with the flag that names it.
    pub node_addresses: Vec<(&'static str, IpAddr)>,
}

impl Options {
    /// The pre-shared tokens among the flags, each with the name of its flag.
    pub fn pre_shared_tokens(&self) -> Result<Vec<(Scope, &'static str, PreSharedToken)>> {
        let mut tokens = Vec::new();
        if let Some(Token::PreShared(token)) = Token::from_flag(self.token.as_deref()).context("--token")? {
            tokens.push((Scope::Server, "--token", token));
        }
        if let Some(text) = self.agent_token.as_deref().filter(|text| !text.is_empty()) {
            tokens.push((Scope::Agent, "--agent-token", text.parse().context("--agent-token")?));
        }
        Ok(tokens)
    }
}
