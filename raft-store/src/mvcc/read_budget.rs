//! Limits the size of one transaction's responses, because a transaction can read the same keys any number of times.
//!
//! Each member counts for itself, and only for callers that wait for the response, so the state never depends on the budget.

use crate::{KeyValue, limits};

/// The remaining number of bytes that may be scanned, and that may be kept for the response. The default is no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadBudget {
    /// The budget for the bytes that are kept in the response.
    keeps: usize,
    /// The budget for the bytes that are scanned, whether or not they are kept.
    meets: usize,
    exceeded: bool,
}

/// The bytes that a key takes in a response in addition to its name and value.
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
    /// Returns the budget for one chunk of a long range.
    pub fn of_piece(bytes: usize) -> Self {
        Self {
            keeps: bytes,
            ..Self::default()
        }
    }

    /// Returns the budget for a read-only transaction.
    pub fn of_reads() -> Self {
        Self {
            keeps: limits::MAX_TXN_RESPONSE_BYTES,
            ..Self::default()
        }
    }

    /// Returns the budget for a transaction that also writes. All other writes wait while it reads.
    pub fn of_write() -> Self {
        Self {
            keeps: limits::MAX_TXN_RESPONSE_BYTES,
            meets: limits::MAX_TXN_READ_BYTES,
            exceeded: false,
        }
    }

    /// Charges `bytes` that were scanned to the budget.
    pub fn meet(&mut self, bytes: usize) {
        take(&mut self.meets, bytes, &mut self.exceeded);
    }

    /// Charges to the budget a key and value of `bytes` that become part of the response.
    pub fn keep(&mut self, bytes: usize) {
        take(&mut self.keeps, OVERHEAD + bytes, &mut self.exceeded);
    }

    /// Returns whether the budget has been exceeded.
    pub fn is_exceeded(&self) -> bool {
        self.exceeded
    }

    /// Returns the size of the response so far, in bytes.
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
