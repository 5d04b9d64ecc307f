//! admission: the stage that every write passes after it is decoded and before it is stored. The crate holds the plugin interface, the
//! built-in plugins, webhooks and policies.
//!
//! It reads the watch caches through `api_client::ObjectReader`, and knows neither HTTP serving nor the store.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/admission`.

mod interfaces;
mod metrics;
mod plugins;
mod recorder;
#[cfg(test)]
mod testing;
mod webhook;

pub use interfaces::{
    Admission, Attributes, CommitPlan, CompanionWrite, DeleteOptions, GroupVersionKind, ObjectInterfaces, Operation,
    OperationOptions, ResourceMapping,
};
pub use plugins::is_forbidden_node_label;
pub use plugins::{AdmissionContext, AdmissionOptions, DefaultTolerations, admission_plugins, run_quota_controller};
#[doc(hidden)]
pub use plugins::{pod_api_reference, resource_quota};
pub use recorder::{AuditLevel, RequestRecorder};
pub use webhook::{WebhookServer, WebhookServers};
