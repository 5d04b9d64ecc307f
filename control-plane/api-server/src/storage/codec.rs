//! Objects as the store holds them: compact JSON.

use api_machinery::{Status, parse_stored};
use bytes::Bytes;
use serde_json::Value;

/// The bytes that the store holds for an object.
pub(crate) fn encode(object: &Value) -> Result<Bytes, Status> {
    let mut json = Vec::with_capacity(4096);
    serde_json::to_writer(&mut json, object).map_err(Status::internal_error)?;
    Ok(json.into_boxed_slice().into())
}

/// Parses an object from the bytes that the store holds. It is the inverse of [`encode`].
pub(crate) fn decode(stored: &[u8]) -> Result<Value, Status> {
    parse_stored(stored).ok_or_else(|| Status::internal_error("a stored object is not valid JSON"))
}
