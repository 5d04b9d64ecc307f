//! The fields of Kubernetes' protobuf messages that a simulated kubelet reads. Decoding whole pods would take the server's CPU time.

use anyhow::{Context, Result};
use prost::Message;

#[derive(Message)]
pub struct WatchEvent {
    #[prost(string, tag = "1")]
    pub r#type: String,
    #[prost(message, required, tag = "2")]
    pub object: RawExtension,
}

#[derive(Message)]
pub struct RawExtension {
    #[prost(bytes, tag = "1")]
    pub raw: Vec<u8>,
}

#[derive(Message)]
pub struct PodList {
    #[prost(message, required, tag = "1")]
    pub metadata: ListMeta,
    #[prost(message, repeated, tag = "2")]
    pub items: Vec<Pod>,
}

#[derive(Message)]
pub struct ListMeta {
    #[prost(string, tag = "2")]
    pub resource_version: String,
}

#[derive(Message)]
pub struct Pod {
    #[prost(message, required, tag = "1")]
    pub metadata: ObjectMeta,
}

#[derive(Message)]
pub struct ObjectMeta {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(bytes, optional, tag = "9")]
    pub deletion_timestamp: Option<Vec<u8>>,
}

#[derive(Message)]
struct Envelope {
    #[prost(bytes, tag = "2")]
    raw: Vec<u8>,
}

/// Decodes a response, or the object of an event.
pub fn decode<T: Message + Default>(bytes: &[u8]) -> Result<T> {
    let envelope = bytes
        .strip_prefix(b"k8s\0")
        .context("the server did not respond in protobuf")?;
    Ok(T::decode(Envelope::decode(envelope)?.raw.as_slice())?)
}
