//! tls-verify: every custom certificate verifier for rustls, so that what skips or widens verification is reviewed in one place.
//! It also orders the cipher suites.

mod ca_bundle;
mod chain;
mod normalized;
mod provider;
mod reloadable;
mod request_client_cert;
mod require_client_cert;
mod skip_verify;

pub use ca_bundle::{CaBundleError, CaVerifier};
pub use chain::{TrustedCas, Usage};
pub use provider::provider;
pub use reloadable::ReloadableCaVerifier;
pub use request_client_cert::RequestClientCert;
pub use require_client_cert::RequireClientCert;
pub use skip_verify::SkipVerify;
