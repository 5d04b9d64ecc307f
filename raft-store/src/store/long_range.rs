//! Reads a long range in chunks from one view of the state, so that it is never held in memory as a whole.

use std::sync::Arc;

use bytes::Bytes;

use crate::mvcc::{Failure, range};
use crate::raft::Applied;
use crate::*;

/// The content of a range at one revision, which can be read in order any number of times.
#[derive(Clone)]
pub struct LongRange {
    view: Arc<Applied>,
    request: RangeRequest,
}

impl Store {
    /// Prepares to read a range in chunks. Returns `None` if the request's sort order or filters require the whole range at once.
    ///
    /// # Errors
    ///
    /// The same as for [`Store::range`].
    pub async fn long_range(&self, request: &RangeRequest) -> Result<Option<LongRange>, Error> {
        if !request.serializable {
            self.inner.read_index.wait().await?;
        }
        self.check_whole()?;
        let view = self.inner.view.load_full();
        view.auth.check(self.auth_version)?;
        if !range::is_plain(view.horizon, request) {
            return Ok(None);
        }
        self.inner.metrics.ranges.inc();
        Ok(Some(LongRange { view, request: request.clone() }))
    }
}

impl LongRange {
    /// Returns the store revision to report in the header of the range response.
    pub fn revision(&self) -> i64 {
        self.view.horizon.revision
    }

    /// Reads one chunk of the range. It begins at the key `from`, or at the start of the range, and ends with the key that makes it exceed
    /// the chunk size. Returns the chunk's keys and values, and the key at which the next chunk begins, if there is one.
    pub fn piece(&self, from: Option<Bytes>) -> Result<(Vec<KeyValue>, Option<Bytes>), Error> {
        let mut request = self.request.clone();
        if let Some(from) = from {
            request.range.key = from;
        }
        let piece = range::piece(&self.view.snapshot, &request, limits::LONG_RANGE_PIECE_BYTES);
        piece.map_err(|error| Failure::from(error).into())
    }
}
