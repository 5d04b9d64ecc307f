//! Calls between members: framed messages over two lasting connections per direction and pair, one of them for entries.
//!
//! `net` makes streams of bytes (TCP, TLS, or a simulator's), `frame` cuts them into checked frames, `connection` and
//! `link` are the calling side, `server` the called one, `message` what is said. Every connection begins with a
//! handshake that names protocol, cluster, caller and called; whoever it does not fit is refused. Must not know
//! what a call means.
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
    decode_append, decode_append_response, decode_proposal, encode_append, encode_append_response,
    encode_proposal,
};
pub use net::{PeerListener, PeerNetwork, PeerStream};
pub use server::{Reply, Service, listen, serve_all};
pub use timers::Timers;
pub use tls::{PeerTls, Tcp};
