//! A range that is read piece by piece from one view of the state, so that nobody holds all of it.

use std::sync::Arc;

use bytes::Bytes;

use crate::mvcc::{Failure, range};
use crate::raft::Applied;
use crate::*;

/// What is in a range at one revision, to be read in order, any number of times.
#[derive(Clone)]
pub struct LongRange {
    view: Arc<Applied>,
    request: RangeRequest,
}

impl Store {
    /// Reads a range in pieces; none where its order or a condition takes all of it to know.
    ///
    /// # Errors
    /// As [`Store::range`].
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
        Ok(Some(LongRange {
            view,
            request: request.clone(),
        }))
    }
}

impl LongRange {
    /// The revision of the response.
    pub fn revision(&self) -> i64 {
        self.view.horizon.revision
    }

    /// The keys from `from` on (the range's first, if none), up to the one with which they pass a size; and where the next piece
    /// begins, if there is one.
    pub fn piece(&self, from: Option<Bytes>) -> Result<(Vec<KeyValue>, Option<Bytes>), Error> {
        let mut request = self.request.clone();
        if let Some(from) = from {
            request.range.key = from;
        }
        let piece = range::piece(
            &self.view.snapshot,
            &request,
            limits::LONG_RANGE_PIECE_BYTES,
        );
        piece.map_err(|error| Failure::from(error).into())
    }
}
