//! The token that nodes join with: `K10HASH::ID.SECRET`. The hash identifies the cluster to trust, and the rest is a standard Kubernetes
//! bootstrap token. k3s writes its tokens in the same form.
//!
//! Upstream: `staging/src/k8s.io/cluster-bootstrap/token`.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::ObjectMeta;
use rand::Rng;
use serde::{Deserialize, Serialize};

use crate::pre_shared::PreSharedToken;

pub const NAMESPACE: &str = "kube-system";
pub const SECRET_TYPE: &str = "bootstrap.kubernetes.io/token";
pub const NAME_PREFIX: &str = "bootstrap-token-";
/// The group that may ask for a node's certificate.
const AGENT_GROUP: &str = "system:bootstrappers:kubeadm:default-node-token";
/// The user group of the join tokens with which a machine may join as a master. Such a machine is given the cluster's keys.
const SERVER_GROUP: &str = "system:bootstrappers:xebec:masters";
/// The group that may join as the witness, which receives none of the cluster's keys.
const WITNESS_GROUP: &str = "system:bootstrappers:xebec:witnesses";

/// The prefix that identifies the format of a join token.
const PREFIX: &str = "K10";
const ID_LENGTH: usize = 6;
const SECRET_LENGTH: usize = 16;
const LETTERS: &[u8] = b"0123456789abcdefghijklmnopqrstuvwxyz";

const WHOLE_LINE: &str = "use the whole line that `xebec token create` printed";

#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    #[error("the token does not say which cluster to trust: {WHOLE_LINE}")]
    NoHash,
    #[error("the hash in the token is not 64 hexadecimal digits: {WHOLE_LINE}")]
    Hash,
    #[error("the token must end with six letters or digits, a dot and sixteen more: {WHOLE_LINE}")]
    Bootstrap,
    #[error("a pre-shared token must not begin with {PREFIX}, as generated tokens do")]
    Prefix,
    #[error("the token must be one line of text")]
    NotOneLine,
}

/// The role in which a machine joins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Agent,
    Server,
    Witness,
}

impl Role {
    pub fn name(self) -> &'static str {
        match self {
            Self::Agent => "agent",
            Self::Server => "server",
            Self::Witness => "witness",
        }
    }
}

/// The value of `--token`.
#[derive(Clone)]
pub enum Token {
    Generated(JoinToken),
    PreShared(PreSharedToken),
}

impl Token {
    /// Parses the value of the token flag. An empty flag or environment variable means no token.
    pub fn from_flag(text: Option<&str>) -> Result<Option<Self>, TokenError> {
        text.filter(|text| !text.is_empty()).map(str::parse).transpose()
    }
}

/// A join token that a cluster has generated. It consists of the hash of the cluster's CA and a Kubernetes bootstrap token.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// SHA-256 of the public key of the cluster's CA.
    pub ca_hash: [u8; 32],
    pub bootstrap: BootstrapToken,
}

/// A Kubernetes bootstrap token, written as `ID.SECRET`.
#[derive(Clone, PartialEq, Eq)]
pub struct BootstrapToken {
    pub id: String,
    pub secret: String,
}

impl BootstrapToken {
    /// The Secret that makes the token valid, in the form that kubeadm gives it.
    pub fn to_secret(&self, role: Role, expires: Option<Timestamp>, description: &str) -> Secret {
        let group = match role {
            Role::Agent => AGENT_GROUP,
            Role::Server => SERVER_GROUP,
            Role::Witness => WITNESS_GROUP,
        };
        let mut data = BTreeMap::from([
            ("token-id", self.id.clone()),
            ("token-secret", self.secret.clone()),
            ("usage-bootstrap-authentication", "true".to_owned()),
            ("auth-extra-groups", group.to_owned()),
        ]);
        if role == Role::Agent {
            data.insert("usage-bootstrap-signing", "true".to_owned());
        }
        if let Some(expires) = expires {
            data.insert("expiration", expires.to_string());
        }
        if !description.is_empty() {
            data.insert("description", description.to_owned());
        }
        let bytes = |(key, value): (&str, String)| (key.to_owned(), ByteString(value.into_bytes()));
        Secret {
            metadata: ObjectMeta { name: Some(format!("{NAME_PREFIX}{}", self.id)), ..ObjectMeta::default() },
            type_: Some(SECRET_TYPE.to_owned()),
            data: Some(data.into_iter().map(bytes).collect()),
            ..Secret::default()
        }
    }

    pub fn random() -> Self {
        let mut random = rand::rng();
        let mut word = |length: usize| -> String {
            (0..length).map(|_| char::from(LETTERS[random.random_range(0..LETTERS.len())])).collect()
        };
        Self { id: word(ID_LENGTH), secret: word(SECRET_LENGTH) }
    }
}

/// Whether this is the id of a bootstrap token.
pub fn is_id(text: &str) -> bool {
    is_word(text, ID_LENGTH)
}

fn is_word(text: &str, length: usize) -> bool {
    text.len() == length && text.bytes().all(|b| LETTERS.contains(&b))
}

impl FromStr for BootstrapToken {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        let parts = text.split_once('.');
        let (id, secret) =
            parts.filter(|(id, secret)| is_id(id) && is_word(secret, SECRET_LENGTH)).ok_or(TokenError::Bootstrap)?;
        Ok(Self { id: id.to_owned(), secret: secret.to_owned() })
    }
}

impl FromStr for JoinToken {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        let (hash, bootstrap) =
            text.trim().strip_prefix(PREFIX).and_then(|rest| rest.split_once("::")).ok_or(TokenError::NoHash)?;
        let mut ca_hash = [0; 32];
        hex::decode_to_slice(hash, &mut ca_hash).map_err(|_| TokenError::Hash)?;
        let bootstrap = bootstrap.parse()?;
        Ok(Self { ca_hash, bootstrap })
    }
}

impl FromStr for PreSharedToken {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        let mut text = text.trim();
        if text.starts_with(PREFIX) {
            // k3s' file `server/token` has the form `K10HASH::USER:SECRET`.
            let credentials = text.split_once("::").and_then(|(_, rest)| rest.split_once(':'));
            text = credentials.ok_or(TokenError::Prefix)?.1;
        }
        if text.is_empty() || text.contains(char::is_control) {
            Err(TokenError::NotOneLine)
        } else {
            Ok(Self(text.to_owned()))
        }
    }
}

impl FromStr for Token {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        match text.parse() {
            Err(TokenError::Prefix) => text.parse().map(Self::Generated),
            parsed => parsed.map(Self::PreShared),
        }
    }
}

impl From<JoinToken> for node::EnrollToken {
    fn from(token: JoinToken) -> Self {
        Self { ca_hash: token.ca_hash, bootstrap: token.bootstrap.to_string() }
    }
}

impl fmt::Display for BootstrapToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.id, self.secret)
    }
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}::{}", hex::encode(self.ca_hash), self.bootstrap)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_token_round_trips_through_its_text_form() {
        let token = JoinToken { ca_hash: [7; 32], bootstrap: BootstrapToken::random() };
        assert!(token.to_string().parse::<JoinToken>().unwrap() == token);
    }

    #[test]
    fn text_that_is_not_a_join_token_parses_as_a_pre_shared_token() {
        for (text, secret, is_weak) in [
            (" secret\n", "secret", true),
            ("K10ab::server:a:b", "a:b", true),
            ("abababababababababababab", "abababababababababababab", true),
            ("9f86d081884c7d659a2feaa0", "9f86d081884c7d659a2feaa0", false),
        ] {
            let Ok(Token::PreShared(token)) = text.parse() else { panic!("{text}") };
            assert_eq!((&*token.0, token.weakness().is_some()), (secret, is_weak));
        }
        for text in [" ", "two\nlines", "K10ab", "K10ab::server:"] {
            assert!(text.parse::<Token>().is_err(), "{text}");
        }
    }

    #[test]
    fn malformed_join_token_is_rejected_with_a_reason() {
        let check = |text: &str, expect: &str| {
            let error = text.parse::<JoinToken>().err().expect("no token");
            assert!(format!("{error:#}").contains(expect), "{text}: {error:#}");
        };
        check("abcdef.0123456789abcdef", "which cluster to trust");
        check("K10ab::abcdef.0123456789abcdef", "64 hexadecimal digits");
        let hash = "0".repeat(64);
        check(&format!("K10{hash}::abc.def"), "sixteen");
        check(&format!("K10{hash}::ABCDEF.0123456789abcdef"), "sixteen");
    }
}
