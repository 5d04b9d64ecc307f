//! The API client of a machine that has only a join token.

use std::time::Duration;

use http::{HeaderName, HeaderValue, Uri};
use kube::{Client, Config};
use node_core::config::Pem;
use node_core::tls;
use tower::BoxError;

use super::EnrollError;
use crate::master_client::with_tls;

/// The parameters of the API client that a machine uses while it joins.
pub struct TokenClient<'a> {
    /// The URL of any master, as `https://HOST:PORT`.
    pub server: &'a str,
    /// The certificate of the cluster CA whose hash is in the join token, in PEM.
    pub ca: &'a str,
    /// The bootstrap token, as `ID.SECRET`.
    pub token: &'a str,
    pub headers: Vec<(HeaderName, HeaderValue)>,
    /// How long the client waits for data from the master before it closes the connection.
    pub read_timeout: Duration,
}

impl TokenClient<'_> {
    /// Builds the API client. The client sends the token only to a master whose certificate is signed by `self.ca`, and does not retry
    /// requests by itself.
    ///
    /// # Errors
    ///
    /// Fails if the address or the CA is invalid.
    pub fn build(self) -> Result<Client, EnrollError> {
        let url = self.server.parse::<Uri>().ok();
        let url = url.filter(|url| url.scheme_str() == Some("https"));
        let url = url.ok_or_else(|| EnrollError::ServerAddress(self.server.to_owned()))?;
        let mut config = Config::new(url);
        config.auth_info.token = Some(self.token.to_owned().into());
        config.headers = self.headers;
        config.read_timeout = Some(self.read_timeout);
        let tls = tls::master_client(&Pem::Inline(self.ca.into())).map_err(invalid)?;
        // Nothing has been sent when a connection fails, so every failed attempt may be repeated.
        with_tls(&config, tls.with_no_client_auth(), |_| true).map_err(invalid)
    }
}

fn invalid(error: impl Into<BoxError>) -> EnrollError {
    EnrollError::Certificate(error.into())
}
