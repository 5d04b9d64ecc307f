//! etcd's v3 API in front of the embedded store, so that etcd's clients and tools work with it. It serves gRPC and, on the same port, HTTP
//! with the JSON gateway, health and metrics.
//!
//! All rules of the data model are implemented in `raft-store`, and the rules for users and roles in `auth`. Each gRPC service has its own
//! file.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc`.

mod auth;
#[cfg(test)]
mod auth_test;
mod authority;
mod cluster;
mod connection;
mod convert;
mod dispatch;
mod election;
mod error;
mod framing;
mod front;
#[doc(hidden)]
pub mod fuzz;
mod gateway;
mod grpc_health;
mod health;
mod keepalive;
mod kv;
mod lease;
pub mod limits;
mod lock;
mod long_range;
mod maintenance;
#[cfg(test)]
mod maintenance_test;
mod methods;
mod metrics;
mod metrics_page;
mod queue;
mod range_stream;
mod relay;
mod require_leader;
mod send;
mod serve;
mod splice;
#[cfg(test)]
mod testing;
mod threads;
mod tls;
mod unary;
mod until;
mod watch;
#[cfg(test)]
mod watch_test;
mod watcher;

pub use auth::{AuthOptions, Jwt, JwtError, TokenProvider, auth_rows};
pub use front::{Front, Options};
pub use serve::ServeError;
pub use tls::{TlsError, TlsFiles};
