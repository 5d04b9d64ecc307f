//! Calls between members, as framed messages. Each member keeps two long-lived connections to each other member: one for log entries, and
//! one for all other calls.
//!
//! `net` provides byte streams (TCP, TLS, or a simulator's), `frame` splits them into checksummed frames, `connection` and `link` are the
//! client side, `server` is the server side, and `message` encodes the content. Every connection begins with a handshake that names the
//! protocol, the cluster, the caller and the callee, and a caller that does not match is rejected. This module must not know what a call
//! means.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp`.

mod connection;
mod frame;
mod fuzzing;
mod handshake;
mod link;
mod message;
mod net;
mod progress;
mod server;
mod timers;
mod tls;

pub use connection::Connection;
pub use frame::Kind;
pub use fuzzing::{decode_foreign_frame, sample_append, sample_frame};
pub use handshake::{Hello, LocalMember, Rejection};
pub use link::{Lane, Link, PeerError, Peers, introduce};
pub use message::{
    Appended, decode_append, decode_append_response, decode_proposal, encode_append, encode_append_response,
    encode_proposal, has_entries,
};
pub use net::{PeerListener, PeerNetwork, PeerStream};
pub use server::{Reply, Service, listen, serve_all};
pub use timers::Timers;
pub use tls::{PeerTls, Tcp};
