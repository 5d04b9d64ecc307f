//! network-policy: NetworkPolicies, the pods and namespaces that they select, and what they allow.
//!
//! Pure. Masters send these records to nodes, which may not read other nodes' pods. The records are a wire format between versions:
//! add fields with defaults only.
//!
//! Upstream: `staging/src/k8s.io/api/networking/v1/types.go`.

mod budget;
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
