//! The body of a request: read whole, within a limit of size and time.

use std::time::Duration;

use api_machinery::Status;
use bytes::{Bytes, BytesMut};
use http_body::Body;
use http_body_util::BodyExt;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::incoming::IncomingBody;

/// Bytes of a body at most, as in Kubernetes.
pub(crate) const BODY_BYTES_LIMIT: usize = crate::storage::store::REQUEST_BYTES_LIMIT;
/// How long a body may take to arrive.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// A body of fewer bytes is small; most are.
const SMALL_BYTES: usize = 64 << 10;
/// Kilobytes that all bodies that are not small may take at once, from their arrival to the end of their requests.
const LARGE_BODIES_KILOBYTES: usize = 128 << 10;

static LARGE_BODIES: Semaphore = Semaphore::const_new(LARGE_BODIES_KILOBYTES);

/// A body that is there already, or one that is still arriving.
pub(crate) enum RequestBody {
    Ready(Bytes),
    Incoming(IncomingBody),
}

impl RequestBody {
    /// The whole body.
    ///
    /// # Errors
    /// 413 over the limit, 408 where it does not arrive in time, 400 where it breaks off, 429 where too many large ones
    /// arrive at once.
    pub async fn read(self) -> Result<Bytes, Status> {
        let body = match self {
            Self::Ready(bytes) => {
                return if bytes.len() > BODY_BYTES_LIMIT {
                    Err(too_large())
                } else {
                    Ok(bytes)
                };
            }
            Self::Incoming(body) => body,
        };
        match tokio::time::timeout(BODY_TIMEOUT, read(body)).await {
            Ok(outcome) => outcome,
            Err(_) => Err(Status::timeout(
                "the body of the request did not arrive in time",
                0,
            )),
        }
    }

    /// The same body and how many bytes it has at most. One that may be large is read for that.
    ///
    /// # Errors
    /// As [`RequestBody::read`].
    pub async fn sized(self) -> Result<(Self, usize), Status> {
        let announced = match &self {
            Self::Ready(bytes) => Some(bytes.len()),
            Self::Incoming(body) => {
                let most = body.size_hint().upper();
                most.and_then(|most| usize::try_from(most).ok())
                    .filter(|most| *most < SMALL_BYTES)
            }
        };
        if let Some(bytes) = announced {
            return Ok((self, bytes));
        }
        let body = self.read().await?;
        let bytes = body.len();
        Ok((Self::Ready(body), bytes))
    }
}

/// A body with its share of the memory budget for large ones.
struct Reserved {
    body: BytesMut,
    _reservation: Option<SemaphorePermit<'static>>,
}

impl AsRef<[u8]> for Reserved {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

async fn read(mut body: IncomingBody) -> Result<Bytes, Status> {
    if body.size_hint().lower() > BODY_BYTES_LIMIT as u64 {
        return Err(too_large());
    }
    let mut first = Bytes::new();
    let mut all = BytesMut::new();
    let mut reservation = None;
    while let Some(frame) = body.frame().await {
        let frame =
            frame.map_err(|e| Status::bad_request(format!("error reading the body: {e}")))?;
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
    Ok(match (all.is_empty(), reservation) {
        (true, _) => first,
        (false, None) => all.freeze(),
        (false, reservation) => Bytes::from_owner(Reserved {
            body: all,
            _reservation: reservation,
        }),
    })
}

/// Grows the reservation to what a body of `bytes` needs.
fn reserve(reservation: &mut Option<SemaphorePermit<'static>>, bytes: usize) -> Result<(), Status> {
    let has = reservation.as_ref().map_or(0, SemaphorePermit::num_permits);
    let more = (bytes >> 10).saturating_sub(has);
    let permits = u32::try_from(more).unwrap_or(u32::MAX);
    let Ok(more) = LARGE_BODIES.try_acquire_many(permits) else {
        return Err(Status::too_many_requests(
            "Too many large requests, please try again later.",
            1,
        ));
    };
    match reservation {
        Some(reservation) => reservation.merge(more),
        None => *reservation = Some(more),
    }
    Ok(())
}

fn too_large() -> Status {
    Status::request_entity_too_large(BODY_BYTES_LIMIT)
}
