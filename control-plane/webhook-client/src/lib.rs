//! webhook-client: calls to servers that the API server's own configuration names: webhooks by a kubeconfig, and OIDC issuers.
//!
//! It knows no kind of review. Webhooks that API objects name are called by `admission`, through the dialer.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/util/webhook`.

mod cache;
mod client;
mod kubeconfig;
mod webhook;

pub use cache::ResponseCache;
pub use client::{CallError, HttpsClient};
pub use reqwest::Url;
pub use webhook::Webhook;
