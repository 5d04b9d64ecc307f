//! The credentials that identify the caller of a request, and the tokens that are issued as credentials.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/auth/simple_token.go`.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use raft_store::Store;
use rand::distr::{Alphanumeric, SampleString};
use sha2::{Digest, Sha256};

use super::TokenProvider;
use super::error::AuthError;

const SIMPLE_TOKEN_LENGTH: usize = 32;

/// The common name of a client certificate that the TLS handshake has verified.
#[derive(Clone)]
pub(crate) struct CommonName(pub(super) Arc<str>);

impl CommonName {
    pub fn of(connection: &rustls::ServerConnection) -> Option<Self> {
        let der = connection.peer_certificates()?.first()?;
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        // Of several, Go takes the last.
        let name = certificate.subject().iter_common_name().last()?.as_str().ok()?;
        Some(Self(name.into()))
    }
}

#[derive(Clone)]
pub(crate) enum Credentials {
    Token(HeaderValue),
    Certificate(CommonName),
}

impl Credentials {
    /// Returns the credentials of a gRPC call. A token takes precedence over a certificate.
    pub fn of_grpc(headers: &HeaderMap, certificate: Option<CommonName>) -> Option<Self> {
        Self::token(headers, "token").or(certificate.map(Self::Certificate))
    }

    /// Returns the credentials of a request to the JSON gateway. As in etcd, certificates do not identify a user there.
    pub fn of_gateway(headers: &HeaderMap) -> Option<Self> {
        Self::token(headers, "grpc-metadata-token")
    }

    fn token(headers: &HeaderMap, name: &str) -> Option<Self> {
        let token = headers.get(name).or(headers.get(http::header::AUTHORIZATION));
        token.cloned().map(Self::Token)
    }
}

/// The claims of a token: the user it was issued to, and the revision of the users and roles at that time.
#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub(super) struct Claims {
    pub username: String,
    pub revision: u64,
}

impl TokenProvider {
    pub(super) async fn issue(&self, store: &Store, claims: Claims) -> Result<String, AuthError> {
        match self {
            Self::Simple(ttl) => {
                let token = Alphanumeric.sample_string(&mut rand::rng(), SIMPLE_TOKEN_LENGTH);
                // Only its digest enters the log.
                let digest = Bytes::copy_from_slice(&Sha256::digest(&token));
                let claims = serde_json::to_vec(&claims).expect("claims are JSON");
                store.add_auth_token(digest, claims.into(), *ttl).await?;
                Ok(token)
            }
            Self::Jwt(jwt) => jwt.sign(&claims).ok_or(AuthError::VerifyOnly),
            Self::None => Err(AuthError::Failed),
        }
    }

    pub(super) fn verify(&self, store: &Store, token: &[u8]) -> Option<Claims> {
        let token = token.strip_prefix(b"Bearer ").unwrap_or(token);
        match self {
            Self::Simple(_) => serde_json::from_slice(&store.auth_token(&Sha256::digest(token))?).ok(),
            Self::Jwt(jwt) => jwt.verify(token),
            Self::None => None,
        }
    }
}
