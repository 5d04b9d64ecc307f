//! The body of a request: read whole, within a limit of size and time.

use std::sync::LazyLock;
use std::time::Duration;

use api_machinery::Status;
use bytes::{Bytes, BytesMut};
use flow_control::{Budget, Reservation};
use futures::FutureExt;
use http_body::Body;
use http_body_util::BodyExt;

use super::incoming::IncomingBody;
use crate::storage::cache::Account;

/// The maximum size of a request body, as in Kubernetes.
pub(crate) const BODY_BYTES_LIMIT: usize = crate::storage::store::REQUEST_BYTES_LIMIT;
/// How long a body may take to arrive.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// A request body of at least this size reserves its full length in the memory budget that all bodies share. Most bodies are smaller. A
/// smaller body reserves exactly this many bytes, and only if the server has to wait for the rest of it.
const SMALL_BYTES: usize = 64 << 10;

/// The memory budget that request bodies share. Every body counts against it while it is being received, and a large body keeps counting
/// until its request ends. One user may take at most half of the budget.
static BODIES: LazyLock<Budget> = LazyLock::new(|| Budget::new(256 << 20));

/// The body of a request, which is either fully in memory or still arriving from the client.
pub(crate) enum RequestBody {
    Ready(Bytes),
    Incoming(IncomingBody),
}

impl RequestBody {
    /// Reads the whole body.
    ///
    /// # Errors
    ///
    /// Returns 413 if the body exceeds the limit, 408 if it does not arrive in time, 400 if it is cut off, and 429 if too many large bodies
    /// arrive at once.
    pub async fn read(self) -> Result<Bytes, Status> {
        self.read_for("").await
    }

    /// Reads the whole body, and charges it to the user's share of the memory budget for bodies.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`RequestBody::read`].
    pub async fn read_for(self, user: &str) -> Result<Bytes, Status> {
        let body = match self {
            Self::Ready(bytes) => {
                return if bytes.len() > BODY_BYTES_LIMIT { Err(too_large()) } else { Ok(bytes) };
            }
            Self::Incoming(body) if body.is_end_stream() => return Ok(Bytes::new()),
            Self::Incoming(body) => body,
        };
        match tokio::time::timeout(BODY_TIMEOUT, read(body, user)).await {
            Ok(outcome) => outcome,
            Err(_) => Err(Status::timeout("the body of the request did not arrive in time", 0)),
        }
    }
}

/// Bytes of a body together with their reservation in a memory budget.
pub(super) struct Reserved {
    body: Bytes,
    _reservation: Reservation<'static>,
}

impl Reserved {
    /// Returns `body` as bytes that hold `reservation` until their last part is dropped.
    pub(super) fn bytes(body: Bytes, reservation: Reservation<'static>) -> Bytes {
        Bytes::from_owner(Self { body, _reservation: reservation })
    }
}

impl AsRef<[u8]> for Reserved {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

async fn read(mut body: IncomingBody, user: &str) -> Result<Bytes, Status> {
    if body.size_hint().lower() > BODY_BYTES_LIMIT as u64 {
        return Err(too_large());
    }
    let mut first = Bytes::new();
    let mut all = BytesMut::new();
    let mut reservation = BODIES.reservation(Account::holder_of(user));
    loop {
        let frame = match body.frame().now_or_never() {
            Some(frame) => frame,
            None => {
                reserve(&mut reservation, SMALL_BYTES)?;
                body.frame().await
            }
        };
        let Some(frame) = frame else { break };
        let frame = frame.map_err(|e| Status::bad_request(format!("error reading the body: {e}")))?;
        let Ok(data) = frame.into_data() else {
            continue;
        };
        let len = first.len() + all.len() + data.len();
        if len > BODY_BYTES_LIMIT {
            return Err(too_large());
        }
        if len >= SMALL_BYTES {
            reserve(&mut reservation, len)?;
        }
        if len == data.len() {
            first = data;
            continue;
        }
        all.extend_from_slice(&std::mem::take(&mut first));
        all.extend_from_slice(&data);
    }
    let body = if all.is_empty() { first } else { all.freeze() };
    Ok(if body.len() < SMALL_BYTES { body } else { Reserved::bytes(body, reservation) })
}

fn reserve(reservation: &mut Reservation<'_>, bytes: usize) -> Result<(), Status> {
    if reservation.grow_to(bytes) {
        Ok(())
    } else {
        Err(Status::too_many_requests("Too many large or slow requests, please try again later.", 1))
    }
}

fn too_large() -> Status {
    Status::request_entity_too_large(BODY_BYTES_LIMIT)
}
