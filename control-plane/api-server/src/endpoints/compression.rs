//! Compresses large responses, and watches that begin with a list, with gzip if the client accepts it.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/endpoints/handlers/responsewriters/writers.go`.

mod gzip;

use features::{Features, Gate};
use futures::{StreamExt, stream};
use http::HeaderMap;
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, HeaderValue, VARY};

use self::gzip::{ChunkedGzip, Gzip};
use crate::endpoints::Response;
use crate::endpoints::body::{Pieces, ResponseBody};

/// The smallest response that is worth compressing. The threshold is that of Kubernetes.
const SMALLEST_BYTES: u64 = 128 << 10;

pub(crate) fn is_accepted(headers: &HeaderMap, features: Features) -> bool {
    let accepted = headers.get(ACCEPT_ENCODING).and_then(|v| v.to_str().ok()).unwrap_or_default();
    let is_gzip = |coding: &str| {
        let (name, weight) = coding.split_once(';').unwrap_or((coding, "q=1"));
        let weight = weight.split_once('=').and_then(|(_, q)| q.trim().parse::<f32>().ok());
        name.trim() == "gzip" && weight.is_some_and(|weight| weight > 0.0)
    };
    accepted.split(',').any(is_gzip) && features.enabled(Gate::APIResponseCompression)
}

/// Compresses a response that is large enough, piece by piece as it is sent.
pub(crate) fn compress(response: &mut Response) {
    if response.headers.contains_key(CONTENT_ENCODING) {
        return;
    }
    let source: Pieces = match std::mem::take(&mut response.body) {
        ResponseBody::Bytes(bytes) if bytes.len() as u64 >= SMALLEST_BYTES => Box::new(std::iter::once(Ok(bytes))),
        ResponseBody::List(mut list) if list.remaining() >= SMALLEST_BYTES => {
            Box::new(std::iter::from_fn(move || list.next_chunk()))
        }
        ResponseBody::Pieces(pieces) => pieces,
        other => {
            response.body = other;
            return;
        }
    };
    response.body = ResponseBody::Pieces(Box::new(Gzip::new(source)));
    mark_as_gzip(response);
}

/// Compresses a whole body, for a caller that sends it many times. Its responses need [`mark_as_gzip`].
pub(crate) fn compress_whole(body: Vec<u8>) -> std::io::Result<Vec<u8>> {
    let pieces: Result<Vec<_>, _> = Gzip::new(Box::new(std::iter::once(Ok(body.into())))).collect();
    Ok(pieces?.concat())
}

/// Compresses a streamed response chunk by chunk. Any other response stays as it is.
pub(crate) fn compress_stream(response: &mut Response) {
    let chunks = match std::mem::take(&mut response.body) {
        ResponseBody::Stream(chunks) => chunks,
        other => {
            response.body = other;
            return;
        }
    };
    let compressed = stream::unfold(Some((chunks, ChunkedGzip::default())), |state| async {
        let (mut chunks, mut gzip) = state?;
        Some(match chunks.next().await {
            Some(chunk) => (chunk.map(|chunk| gzip.chunk(&chunk)), Some((chunks, gzip))),
            None => (Ok(gzip.end()), None),
        })
    });
    response.body = ResponseBody::Stream(Box::pin(compressed.fuse()));
    mark_as_gzip(response);
}

pub(crate) fn mark_as_gzip(response: &mut Response) {
    response.headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    response.headers.insert(VARY, HeaderValue::from_static("Accept-Encoding"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accept_encoding_with_a_weight_of_zero_disables_gzip() {
        for (header, expected) in [
            ("gzip", true),
            ("deflate, gzip;q=0.5", true),
            ("gzip;q=0, identity", false),
            ("gzip; q=0.000", false),
            ("identity", false),
        ] {
            let headers = HeaderMap::from_iter([(ACCEPT_ENCODING, HeaderValue::from_static(header))]);
            assert_eq!(is_accepted(&headers, Features::NEWEST), expected, "{header}");
        }
    }
}
