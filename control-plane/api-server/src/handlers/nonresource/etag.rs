//! Entity tags, with which a client keeps a document until it changes.

use bytes::Bytes;
use http::StatusCode;
use http::header::{ETAG, HeaderValue, IF_NONE_MATCH};

use crate::endpoints::body::ResponseBody;
use crate::endpoints::{Context, JSON, Response};

/// Returns the response 304 if the client already has the version of a document with the ETag `tag`.
pub(super) fn unchanged(cx: &Context, tag: &str) -> Option<Response> {
    let is_known = cx.headers.get(IF_NONE_MATCH).is_some_and(|known| known.as_bytes() == tag.as_bytes());
    is_known.then(|| Response::new(StatusCode::NOT_MODIFIED, JSON, ResponseBody::Bytes(Bytes::new())))
}

pub(super) fn set(response: &mut Response, tag: &str) {
    if let Ok(value) = HeaderValue::from_str(tag) {
        response.headers.insert(ETAG, value);
    }
}
