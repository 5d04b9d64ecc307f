//! gzip for large responses, where the client takes it. Streams without an end are never compressed.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/endpoints/handlers/responsewriters/writers.go`.

use std::io::Write;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::HeaderMap;
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, HeaderValue, VARY};

use crate::endpoints::Response;
use crate::endpoints::body::{Pieces, ResponseBody};

/// Responses below this are not worth it; the bound is Kubernetes'.
const SMALLEST_BYTES: u64 = 128 << 10;
/// Compressed bytes are sent in pieces of about this size.
const PIECE_BYTES: usize = 32 << 10;

pub(crate) fn is_accepted(headers: &HeaderMap) -> bool {
    let accepted = headers
        .get(ACCEPT_ENCODING)
        .and_then(|v| v.to_str().ok())
        .unwrap_or_default();
    accepted
        .split(',')
        .any(|coding| coding.split(';').next().is_some_and(|c| c.trim() == "gzip"))
}

/// Compresses a response that is large enough, piece by piece as it is sent.
pub(crate) fn compress(response: &mut Response) {
    if response.headers.contains_key(CONTENT_ENCODING) {
        return;
    }
    let source: Pieces = match std::mem::take(&mut response.body) {
        ResponseBody::Bytes(bytes) if bytes.len() as u64 >= SMALLEST_BYTES => split(bytes),
        ResponseBody::List(mut list) if list.remaining() >= SMALLEST_BYTES => {
            Box::new(std::iter::from_fn(move || list.next_chunk()))
        }
        ResponseBody::Pieces(pieces) => pieces,
        other => {
            response.body = other;
            return;
        }
    };
    response.body = ResponseBody::Pieces(Box::new(Compressed {
        source,
        encoder: Some(GzEncoder::new(Vec::new(), Compression::fast())),
    }));
    response
        .headers
        .insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    response
        .headers
        .insert(VARY, HeaderValue::from_static("Accept-Encoding"));
}

fn split(mut bytes: Bytes) -> Pieces {
    Box::new(std::iter::from_fn(move || {
        let piece = bytes.split_to(bytes.len().min(PIECE_BYTES * 2));
        (!piece.is_empty()).then_some(Ok(piece))
    }))
}

struct Compressed {
    source: Pieces,
    /// None once all is written.
    encoder: Option<GzEncoder<Vec<u8>>>,
}

impl Compressed {
    fn piece(&mut self, mut encoder: GzEncoder<Vec<u8>>) -> std::io::Result<Bytes> {
        while encoder.get_ref().len() < PIECE_BYTES {
            let Some(chunk) = self.source.next() else {
                return encoder.finish().map(Bytes::from);
            };
            encoder.write_all(&chunk?)?;
        }
        let piece = std::mem::take(encoder.get_mut());
        self.encoder = Some(encoder);
        Ok(piece.into())
    }
}

impl Iterator for Compressed {
    type Item = std::io::Result<Bytes>;

    fn next(&mut self) -> Option<Self::Item> {
        let encoder = self.encoder.take()?;
        Some(self.piece(encoder))
    }
}
