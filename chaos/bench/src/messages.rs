//! The fields of Kubernetes' protobuf messages that the benchmark's loads read or write. Decoding whole objects would take CPU time away
//! from the server under test.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use jiff::Timestamp;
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
pub struct List {
    #[prost(message, required, tag = "1")]
    pub metadata: ListMeta,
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
    #[prost(string, tag = "3")]
    pub namespace: String,
    #[prost(bytes, optional, tag = "9")]
    pub deletion_timestamp: Option<Vec<u8>>,
}

impl ObjectMeta {
    pub fn named(name: &str) -> Self {
        Self { name: name.into(), ..Self::default() }
    }
}

/// A Kubernetes object in protobuf whose metadata, spec and status are left undecoded, so that they can be sent back without losing any
/// field.
#[derive(Message)]
pub struct Object {
    #[prost(bytes, required, tag = "1")]
    pub metadata: Vec<u8>,
    #[prost(bytes, tag = "2")]
    spec: Vec<u8>,
    #[prost(bytes, tag = "3")]
    pub status: Vec<u8>,
}

impl Object {
    pub fn new(metadata: Vec<u8>, spec: &impl Message) -> Self {
        Self { metadata, spec: spec.encode_to_vec(), status: Vec::new() }
    }
}

#[derive(Message)]
pub struct ConfigMap {
    #[prost(bytes, tag = "1")]
    pub metadata: Vec<u8>,
    #[prost(btree_map = "string, string", tag = "2")]
    pub data: BTreeMap<String, String>,
}

#[derive(Message)]
pub struct LeaseSpec {
    #[prost(string, tag = "1")]
    pub holder_identity: String,
    #[prost(int32, tag = "2")]
    pub lease_duration_seconds: i32,
    #[prost(message, required, tag = "3")]
    pub acquire_time: Time,
    #[prost(message, required, tag = "4")]
    pub renew_time: Time,
    #[prost(int32, required, tag = "5")]
    pub lease_transitions: i32,
}

#[derive(Message)]
pub struct Event {
    #[prost(message, required, tag = "1")]
    pub metadata: ObjectMeta,
    #[prost(message, required, tag = "2")]
    pub involved_object: ObjectReference,
    #[prost(string, tag = "3")]
    pub reason: String,
    #[prost(string, tag = "4")]
    pub message: String,
    #[prost(message, required, tag = "5")]
    pub source: EventSource,
    #[prost(message, required, tag = "6")]
    pub first_timestamp: Time,
    #[prost(message, required, tag = "7")]
    pub last_timestamp: Time,
    #[prost(int32, tag = "8")]
    pub count: i32,
    #[prost(string, tag = "9")]
    pub r#type: String,
    #[prost(string, tag = "14")]
    pub reporting_component: String,
}

#[derive(Message)]
pub struct ObjectReference {
    #[prost(string, tag = "1")]
    pub kind: String,
    #[prost(string, tag = "2")]
    pub namespace: String,
    #[prost(string, tag = "3")]
    pub name: String,
    #[prost(string, tag = "4")]
    pub uid: String,
    #[prost(string, tag = "5")]
    pub api_version: String,
}

#[derive(Message)]
pub struct EventSource {
    #[prost(string, tag = "1")]
    pub component: String,
}

#[derive(Clone, Message)]
pub struct Time {
    #[prost(int64, tag = "1")]
    pub seconds: i64,
    #[prost(int32, tag = "2")]
    pub nanos: i32,
}

impl Time {
    /// Returns the time in whole microseconds.
    pub fn now() -> Self {
        let now = Timestamp::now();
        Self { seconds: now.as_second(), nanos: now.subsec_microsecond() * 1000 }
    }
}

#[derive(Message)]
struct Envelope {
    #[prost(message, required, tag = "1")]
    type_meta: TypeMeta,
    #[prost(bytes, tag = "2")]
    raw: Vec<u8>,
}

#[derive(Message)]
struct TypeMeta {
    #[prost(string, tag = "1")]
    api_version: String,
    #[prost(string, tag = "2")]
    kind: String,
}

const MAGIC: &[u8] = b"k8s\0";

/// Encodes the body of a request.
pub fn encode(api_version: &str, kind: &str, object: &impl Message) -> Vec<u8> {
    let type_meta = TypeMeta { api_version: api_version.into(), kind: kind.into() };
    let envelope = Envelope { type_meta, raw: object.encode_to_vec() };
    [MAGIC, &envelope.encode_to_vec()].concat()
}

/// Decodes a response, or the object of an event.
pub fn decode<T: Message + Default>(bytes: &[u8]) -> Result<T> {
    let envelope = bytes.strip_prefix(MAGIC).context("the server did not respond in protobuf")?;
    Ok(T::decode(Envelope::decode(envelope)?.raw.as_slice())?)
}
