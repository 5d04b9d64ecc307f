//! network-policy: NetworkPolicies, the pods and namespaces that they select, and what they allow.
//!
//! This crate does no I/O. Masters send its records to nodes, because a node may not read the pods of other nodes. The records are a wire
//! format between Xebec versions, so every new field must have a default.
//!
//! Upstream: `staging/src/k8s.io/api/networking/v1/types.go`.

mod budget;
mod cluster_dns;
mod explain;
mod pod;
mod policy;
mod selector;
mod state;

pub use budget::{Budget, MAX_NAMESPACE_ENTRIES};
pub use explain::{Connection, Endpoint, Explanation};
pub use pod::{Key, NamedPort, Namespace, Pod};
pub use policy::{Cidr, Direction, Peer, Policy, Port, Ports, Protocol, Rule};
pub use selector::{Labels, Selector};
pub use state::{HEARTBEAT_INTERVAL, Message, PATH, State, Update};
