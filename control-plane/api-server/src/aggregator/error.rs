//! The errors of requests to an aggregated API server. Their messages are shown to clients and in the APIService's condition, and most of
//! them are the same as upstream's.

use std::error::Error;
use std::sync::Arc;

use http::StatusCode;

type Cause = Box<dyn Error + Send + Sync>;

#[derive(Debug, thiserror::Error)]
pub(super) enum RemoteError {
    #[error("caBundle: {0}")]
    CaBundle(#[source] base64::DecodeError),
    #[error("{0}")]
    Tls(#[source] Cause),
    /// A `CaBundle` or `Tls` error that occurred when the APIService was read. It is cached, and is returned again for later requests.
    #[error(transparent)]
    Config(Arc<Self>),
    #[error("{}", dialer::cause(&**.0))]
    Request(#[source] Cause),
    #[error("{path}: {source}")]
    Invalid { path: String, source: Cause },
    #[error("bad status from {url}: {}", status.as_u16())]
    Status { url: String, status: StatusCode },
    #[error("request timed out")]
    Timeout,
    #[error("context deadline exceeded")]
    CheckTimeout,
    #[error("failing or missing response from {url}: {source}")]
    Unavailable { url: String, source: Box<Self> },
}

impl RemoteError {
    pub fn request(error: impl Into<Cause>) -> Self {
        Self::Request(error.into())
    }

    pub fn invalid(path: &str, error: impl Into<Cause>) -> Self {
        Self::Invalid { path: path.to_owned(), source: error.into() }
    }
}
