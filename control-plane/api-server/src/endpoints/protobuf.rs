//! Decodes protobuf request bodies, which typed clients (`kubectl create`, kubelets) send. Responses are encoded in `render`.

use api_machinery::{Schema, Status, decode_protobuf};
use features::Features;
use serde_json::Value;

/// Decodes a protobuf object with its envelope. `api_version` and `kind` are used if the envelope does not name them.
///
/// # Errors
///
/// Returns 400 if the bytes are not such an object.
pub(crate) fn decode(body: &[u8], api_version: &str, kind: &str, features: Features) -> Result<Value, Status> {
    decode_protobuf(Schema::of(features.version()), body, (api_version, kind))
        .map_err(|error| Status::bad_request(format!("error decoding the body as protobuf: {error}")))
}
