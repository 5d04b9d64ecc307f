//! etcd's flags for the tokens and passwords of `xebec store`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use etcd_api::{AuthOptions, Jwt, TokenProvider};

use super::state::parse_duration;

/// Flags of the store's authentication tokens and passwords. They must be the same on all members.
#[derive(Args, Debug, Clone)]
pub struct StoreAuthArgs {
    /// The tokens that users get for their passwords: `simple`, or `jwt,sign-method=RS256,priv-key=FILE,pub-key=FILE,ttl=5m`.
    #[arg(long, value_name = "OPTIONS", default_value = "simple")]
    auth_token: String,
    /// How long a simple token may be unused.
    #[arg(long, value_name = "SECONDS", default_value_t = AuthOptions::DEFAULT_TOKEN_TTL.as_secs())]
    auth_token_ttl: u64,
    /// The cost of new password hashes, from 4 to 31.
    #[arg(long, value_name = "COST", default_value_t = AuthOptions::DEFAULT_BCRYPT_COST)]
    bcrypt_cost: u32,
}

impl StoreAuthArgs {
    pub fn options(&self, client_cert_auth: bool) -> Result<AuthOptions> {
        let mut options = AuthOptions {
            tokens: self.tokens().with_context(|| format!("cannot use --auth-token={}", self.auth_token))?,
            common_names: client_cert_auth,
            ..AuthOptions::default()
        };
        match self.bcrypt_cost {
            4..=31 => options.bcrypt_cost = self.bcrypt_cost,
            cost => tracing::warn!("--bcrypt-cost={cost} is not from 4 to 31: using {}", options.bcrypt_cost),
        }
        Ok(options)
    }

    fn tokens(&self) -> Result<TokenProvider> {
        let mut parts = self.auth_token.split(',');
        Ok(match (parts.next().unwrap_or_default(), self.auth_token_ttl) {
            ("", _) => TokenProvider::None,
            ("simple", 0) => TokenProvider::Simple(AuthOptions::DEFAULT_TOKEN_TTL),
            ("simple", seconds) => TokenProvider::Simple(Duration::from_secs(seconds)),
            ("jwt", _) => TokenProvider::Jwt(Arc::new(jwt(parts)?)),
            _ => bail!("it must begin with simple or jwt"),
        })
    }
}

fn jwt<'a>(parts: impl Iterator<Item = &'a str>) -> Result<Jwt> {
    let mut options = BTreeMap::new();
    for part in parts {
        let (name, value) = part.split_once('=').with_context(|| format!("write {part:?} as NAME=VALUE"))?;
        ensure!(options.insert(name, value).is_none(), "{name} is given twice");
    }
    let [method, private, public, ttl] =
        ["sign-method", "priv-key", "pub-key", "ttl"].map(|name| options.remove(name).unwrap_or_default());
    for name in options.keys() {
        tracing::warn!("ignoring the unknown option {name} of --auth-token");
    }
    let read = |path: &str| match path {
        "" => Ok(Vec::new()),
        _ => std::fs::read(path).with_context(|| format!("cannot read {path}")),
    };
    let ttl = match ttl {
        "" => AuthOptions::DEFAULT_TOKEN_TTL,
        _ => parse_duration(ttl).context("ttl must be a duration such as 5m")?,
    };
    Ok(Jwt::new(method, &read(private)?, &read(public)?, ttl)?)
}
