//! Converts stored EndpointSlices from `v1beta1` to `v1`. Kubernetes 1.30 still stores them as `v1beta1`.
//!
//! Upstream: `pkg/apis/discovery/v1beta1/conversion.go`.

use api_machinery::{ObjectExt, ObjectMutExt, PROTOBUF_MAGIC};
use prost::Message;
use serde_json::Value;

use super::{items, rename};

pub const BETA: &str = "discovery.k8s.io/v1beta1";

#[derive(Message)]
struct Envelope {
    #[prost(bytes = "vec", tag = "1")]
    type_meta: Vec<u8>,
    #[prost(message, required, tag = "2")]
    slice: Slice,
}

#[derive(Message)]
struct Slice {
    #[prost(bytes = "vec", tag = "1")]
    metadata: Vec<u8>,
    #[prost(message, repeated, tag = "2")]
    endpoints: Vec<Endpoint>,
    #[prost(bytes = "vec", repeated, tag = "3")]
    ports: Vec<Vec<u8>>,
    #[prost(string, tag = "4")]
    address_type: String,
}

#[derive(Message)]
struct Endpoint {
    #[prost(string, repeated, tag = "1")]
    addresses: Vec<String>,
    #[prost(bytes = "vec", optional, tag = "2")]
    conditions: Option<Vec<u8>>,
    #[prost(string, optional, tag = "3")]
    hostname: Option<String>,
    #[prost(bytes = "vec", optional, tag = "4")]
    target_ref: Option<Vec<u8>>,
    #[prost(bytes = "vec", repeated, tag = "5")]
    topology: Vec<Vec<u8>>,
    #[prost(string, optional, tag = "6")]
    node_name: Option<String>,
    #[prost(bytes = "vec", optional, tag = "7")]
    beta_hints: Option<Vec<u8>>,
    #[prost(bytes = "vec", optional, tag = "8")]
    hints: Option<Vec<u8>>,
}

/// Rewrites a stored `v1beta1` EndpointSlice with the protobuf field numbers of `v1`.
pub fn renumbered(stored: &[u8]) -> Option<Vec<u8>> {
    let mut envelope = Envelope::decode(stored.strip_prefix(PROTOBUF_MAGIC)?).ok()?;
    for endpoint in &mut envelope.slice.endpoints {
        endpoint.hints = endpoint.beta_hints.take();
    }
    Some([PROTOBUF_MAGIC.to_vec(), envelope.encode_to_vec()].concat())
}

/// Converts an EndpointSlice from `v1beta1`, in which zone and node were entries of `topology`, to `v1`.
pub fn to_v1(slice: &mut Value) {
    const TOPOLOGY: &str = "deprecatedTopology";
    for endpoint in items(slice, "endpoints") {
        rename(endpoint, &["topology"], &[TOPOLOGY]);
        rename(endpoint, &[TOPOLOGY, "topology.kubernetes.io/zone"], &["zone"]);
        let hostname = [TOPOLOGY, "kubernetes.io/hostname"];
        if endpoint.field(&hostname) == endpoint.field(&["nodeName"]) {
            endpoint.remove_field(&hostname);
        }
    }
}
