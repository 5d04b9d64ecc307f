//! etcd's v3 API in front of the embedded store, so that etcd's clients and tools find what they expect: gRPC, and on the
//! same port HTTP with the JSON gateway, health and metrics.
//!
//! Every rule of the data model is in `raft-store`; those of users and roles are in `auth`. One file per service.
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
