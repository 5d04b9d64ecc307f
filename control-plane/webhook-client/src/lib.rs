//! webhook-client: calls to the servers that a master's own configuration names: webhooks given by a kubeconfig, OIDC issuers, and
//! scheduler extenders.
//!
//! It is independent of the kind of review. Webhooks that API objects name are called by `admission`, through the dialer, with
//! [`Credentials`] from here.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/util/webhook`.

mod cache;
mod client;
mod credentials;
mod extender;
mod kubeconfig;
mod webhook;

pub use cache::ResponseCache;
pub use client::{CallError, HttpsClient};
pub use credentials::Credentials;
pub use extender::{ExtenderClient, ExtenderTls};
pub use reqwest::Url;
pub use webhook::Webhook;
