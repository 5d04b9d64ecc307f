//! Limits the memory used by large request heads, which consist of a request's path, query and headers. Authentication comes before flow
//! control, and may wait for an OIDC issuer or a webhook. So nothing else limits how many request heads an unauthenticated client can make
//! the server hold in memory.

use std::sync::LazyLock;

use api_machinery::Status;
use flow_control::{Budget, Reservation};

use crate::endpoints::Request;

/// The size in bytes below which a request's headers do not count towards the memory limit for large request heads. Even a token with
/// hundreds of groups stays below it.
const SMALL_BYTES: usize = 16 << 10;
/// The memory overhead of one header, in addition to its text.
const BYTES_PER_HEADER: usize = 64;

static HEADS: LazyLock<Budget> = LazyLock::new(|| Budget::new(64 << 20));

/// Counts the size of a large request head (path, query and headers) against the memory share of the client's address, until the returned
/// reservation is dropped. Returns `None` for a small head.
///
/// # Errors
///
/// Returns 429 if that address has used up its share.
pub(super) fn reserve(request: &Request) -> Result<Option<Reservation<'static>>, Status> {
    let headers = request.headers.iter().map(|(name, value)| BYTES_PER_HEADER + name.as_str().len() + value.len());
    let bytes = request.path.len() + request.query.len() + headers.sum::<usize>();
    if bytes < SMALL_BYTES {
        return Ok(None);
    }
    let mut reservation = HEADS.reservation(flow_control::hash(request.remote));
    if reservation.grow_to(bytes) {
        Ok(Some(reservation))
    } else {
        Err(Status::too_many_requests("Too many requests with large headers, please try again later.", 1))
    }
}
