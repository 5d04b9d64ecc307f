//! The handlers of authorized requests: verbs, subresources, virtual resources and non-resource paths.
//!
//! All of them take [`Core`], the shared state of the server.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/endpoints/handlers`.

pub(crate) mod admission_chain;
pub(crate) mod allocation;
pub(crate) mod authorization;
mod core;
pub(crate) mod extension;
mod field_manager;
pub(crate) mod nonresource;
mod preconditions;
pub(crate) mod resource_metrics;
pub(crate) mod reviews;
mod settings;
pub(crate) mod subresources;
pub(crate) mod token_requests;
mod unparsed;
pub(crate) mod verbs;
pub(crate) mod virtual_resources;
pub(crate) mod work_estimator;
mod write;

pub(crate) use self::core::Core;
pub use settings::{Document, ServiceRanges, Settings, SharedServiceRanges};
