//! The errors of a reconciliation. Every failure is retried, and the kind of error only decides how it is logged.

use api_machinery::Status;

/// An error in the reconciliation of one key.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The API refused a request.
    #[error("{0}")]
    Api(#[from] Status),
    /// The object asks for something that has no meaning, e.g. a selector with an unknown operator.
    #[error("{0}")]
    Invalid(String),
    /// A prerequisite does not exist yet, so the reconciliation is retried later.
    #[error("{0}")]
    NotReady(String),
    /// A certificate or key could not be made.
    #[error("{0}")]
    Certificate(String),
    #[error("failed to sign a service account token: {0}")]
    SignToken(#[source] crate::SigningError),
}

impl Error {
    /// Returns whether the error is normal during convergence: another writer was faster, the controller's own last write is not visible
    /// yet, or the object is already deleted or being deleted with its namespace.
    pub(crate) fn is_routine(&self) -> bool {
        match self {
            Self::Api(status) => {
                api_client::is_conflict(status)
                    || api_client::is_already_exists(status)
                    || api_client::is_not_found(status)
                    || crate::support::is_namespace_terminating(status)
            }
            Self::NotReady(_) => true,
            Self::Invalid(_) | Self::Certificate(_) | Self::SignToken(_) => false,
        }
    }
}

/// The outcome of one reconciliation.
pub(crate) type Outcome<T = ()> = Result<T, Error>;
