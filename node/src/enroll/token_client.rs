//! The API client of a machine that has only a join token.

use std::time::Duration;

use http::{HeaderName, HeaderValue, Uri};
use hyper_rustls::HttpsConnectorBuilder;
use hyper_timeout::TimeoutConnector;
use hyper_util::rt::TokioExecutor;
use kube::client::ConfigExt;
use kube::{Client, Config};
use node_core::config::Pem;
use node_core::tls;
use tower::{BoxError, ServiceBuilder, ServiceExt};

use super::{EnrollError, reconnect};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// The parameters of the API client that a machine uses while it joins.
pub struct TokenClient<'a> {
    /// The URL of any master, as `https://HOST:PORT`.
    pub server: &'a str,
    /// The CA that the token names, in PEM.
    pub ca: &'a str,
    /// The bootstrap token, as `ID.SECRET`.
    pub token: &'a str,
    pub headers: Vec<(HeaderName, HeaderValue)>,
    /// The timeout after which a silent connection is closed.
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
        let url = self.server.parse();
        let url = url.map_err(|_| EnrollError::ServerAddress(self.server.to_owned()))?;
        let mut config = Config::new(url);
        config.auth_info.token = Some(self.token.to_owned().into());
        config.headers = self.headers;
        let tls = tls::master_client(&Pem::Inline(self.ca.into())).map_err(invalid)?;
        let https = HttpsConnectorBuilder::new().with_tls_config(tls.with_no_client_auth());
        let https = https.https_only().enable_http1().build();
        // Nothing has been sent when a connection fails here.
        let mut connector = TimeoutConnector::new(tower::service_fn(move |uri: Uri| {
            let https = https.clone();
            reconnect(move || https.clone().oneshot(uri.clone()), |_| true)
        }));
        connector.set_connect_timeout(Some(CONNECT_TIMEOUT));
        connector.set_read_timeout(Some(self.read_timeout));
        let service = ServiceBuilder::new()
            .layer(config.base_uri_layer())
            .option_layer(config.auth_layer().map_err(invalid)?)
            .layer(config.extra_headers_layer().map_err(invalid)?)
            .map_err(BoxError::from)
            .service(
                hyper_util::client::legacy::Client::builder(TokioExecutor::new()).build(connector),
            );
        Ok(Client::new(service, config.default_namespace))
    }
}

fn invalid(error: impl Into<BoxError>) -> EnrollError {
    EnrollError::Certificate(error.into())
}
