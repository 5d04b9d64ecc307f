//! What the responses of one transaction may take: it can read the same keys any number of times.
//!
//! A member counts for itself, and only for callers that wait for the response: the state never depends on it.

use crate::{KeyValue, limits};

/// Bytes that may still be met and kept. The default is no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadBudget {
    /// Of the response.
    keeps: usize,
    /// Read on the way, wanted or not.
    meets: usize,
    exceeded: bool,
}

/// What a key takes in a response beside its name and value, bytes.
const OVERHEAD: usize = size_of::<KeyValue>();

impl Default for ReadBudget {
    fn default() -> Self {
        Self {
            keeps: usize::MAX,
            meets: usize::MAX,
            exceeded: false,
        }
    }
}

impl ReadBudget {
    /// Of one piece of a range.
    pub fn of_piece(bytes: usize) -> Self {
        Self {
            keeps: bytes,
            ..Self::default()
        }
    }

    /// Of a transaction that only reads.
    pub fn of_reads() -> Self {
        Self {
            keeps: limits::MAX_TXN_RESPONSE_BYTES,
            ..Self::default()
        }
    }

    /// Of one that also writes: all others wait while it reads.
    pub fn of_write() -> Self {
        Self {
            keeps: limits::MAX_TXN_RESPONSE_BYTES,
            meets: limits::MAX_TXN_READ_BYTES,
            exceeded: false,
        }
    }

    /// Something of so many bytes was read.
    pub fn meet(&mut self, bytes: usize) {
        take(&mut self.meets, bytes, &mut self.exceeded);
    }

    /// A key with its value, of so many bytes, is part of the response.
    pub fn keep(&mut self, bytes: usize) {
        take(&mut self.keeps, OVERHEAD + bytes, &mut self.exceeded);
    }

    /// More was taken than there was.
    pub fn is_exceeded(&self) -> bool {
        self.exceeded
    }

    /// Bytes of the response so far.
    pub fn kept(&self) -> usize {
        limits::MAX_TXN_RESPONSE_BYTES.saturating_sub(self.keeps)
    }
}

fn take(left: &mut usize, bytes: usize, exceeded: &mut bool) {
    match left.checked_sub(bytes) {
        Some(rest) => *left = rest,
        None => *exceeded = true,
    }
}
