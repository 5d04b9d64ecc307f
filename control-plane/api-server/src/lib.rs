//! api-server: serves the Kubernetes API from a key-value store with revisions.
//!
//! One request pipeline serves every kind. It parses the URL, authenticates, authorizes, waits for a flow control seat, finds the resource
//! in the registry, and runs the verb's handler. The server reaches the datastore only through the [`Store`] trait. Other components in the
//! process call the server through `api_client::Backend`.
//!
//! # Layers
//!
//! The modules are listed from the lowest layer to the highest. A module imports only those listed before it; the `tidy` test checks that.
//!
//! | Module | Contents |
//! |---|---|
//! | `storage` | the [`Store`] trait, encryption at rest, the watch cache, selectors, compaction |
//! | `registry` | the resources that are served, built in or from CRDs, with types and conversion |
//! | `endpoints` | request and response, bodies, options, content negotiation, decoding and encoding |
//! | `audit` | audit policy and log |
//! | `proxy` | forwarding of a request to an agent, a pod or a Service |
//! | `aggregator` | APIServices: proxying, discovery, availability |
//! | `metrics` | the server's Prometheus metrics |
//! | `handlers` | verbs, subresources, the admission chain, non-resource paths |
//! | `pipeline` | the filters that every request passes |
//! | `loopback` | the API for callers in the process |
//! | `controllers` | bootstrap objects, the CRD controller, the objects of flow control |
//! | `server` | configuration, listener, start and shutdown |
//!
//! Upstream: `staging/src/k8s.io/apiserver`, `pkg/controlplane`.

mod aggregator;
mod audit;
mod controllers;
mod endpoints;
mod handlers;
mod loopback;
mod metrics;
mod pipeline;
mod proxy;
mod registry;
mod server;
mod storage;
#[cfg(test)]
mod testing;

pub use aggregator::Availability;
pub use audit::{AuditConfig, AuditError, AuditWebhookConfig, PolicyError};
pub use endpoints::deadline::DEFAULT_REQUEST_TIMEOUT;
pub use endpoints::origin::{Origin, Undo};
pub use endpoints::yaml::{YamlError, parse as parse_yaml, parse_leniently as parse_yaml_leniently};
pub use flow_control::InflightLimits;
pub use handlers::allocation::allocations_of;
pub use handlers::extension::{Extension, ExtensionRequest, Host, VirtualRequest, VirtualResource, Write};
pub use handlers::{Document, ServiceRanges, Settings, SharedServiceRanges};
pub use registry::conversion::to_storage_version;
pub use server::component_port::ComponentPort;
pub use server::config::{Config, Inside, Security};
pub use server::security::{SecurityConfig, SecurityOptions, SecurityParts, ensure_security_objects};
pub use server::{ApiServer, StartError, TASK_FIX};
pub use storage::encryption::{
    ENCRYPTION_KEY_FILE, EncryptionError, HISTORY_SECRETS_PREFIX, InitialKeys, RING_KEY, RootKeys, decrypt_entries,
    new_root_key, opens_ring, root_key_lines,
};
pub use storage::errors::from_store;
pub use storage::memory::MemoryStore;
pub use storage::readiness::{POST_START_CHECK, quorum_check};
pub use storage::store::{
    Compare, Entry, KeyRange, Op, RangeResult, Revision, Store, StoreError, StoreEvent, StoreWatch, Txn, TxnResult,
    WatchBatch, escape_bytes,
};
