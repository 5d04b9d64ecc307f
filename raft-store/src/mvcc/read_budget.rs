//! Limits the size of one transaction's responses, because a transaction can read the same keys any number of times.
//!
//! Each member applies the budget on its own, and only to transactions whose caller waits for the response on that member. The replicated
//! state therefore never depends on the budget.

use crate::{KeyValue, limits};

/// A limit on the reads of one request: how many more bytes it may scan, and how many more it may add to its response. The default is no
/// limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadBudget {
    /// The number of bytes that the transaction may still add to its response.
    keeps: usize,
    /// The number of bytes that the transaction may still scan, whether or not the scanned data becomes part of its response.
    meets: usize,
    exceeded: bool,
}

/// The bytes that a key takes in a response in addition to its name and value.
const OVERHEAD: usize = size_of::<KeyValue>();

impl Default for ReadBudget {
    fn default() -> Self {
        Self { keeps: usize::MAX, meets: usize::MAX, exceeded: false }
    }
}

impl ReadBudget {
    /// Returns the read budget for one chunk of a range response that is sent in several chunks. The chunk may hold `bytes` bytes, and any
    /// number of bytes may be scanned for it.
    pub fn of_piece(bytes: usize) -> Self {
        Self { keeps: bytes, ..Self::default() }
    }

    /// Returns the budget for a read-only transaction.
    pub fn of_reads() -> Self {
        Self { keeps: limits::MAX_TXN_RESPONSE_BYTES, ..Self::default() }
    }

    /// Returns the read budget for a transaction that also writes. Unlike the budget of a read-only transaction, it also limits the bytes
    /// that are scanned, because all other writes wait while this transaction reads.
    pub fn of_write() -> Self {
        Self { keeps: limits::MAX_TXN_RESPONSE_BYTES, meets: limits::MAX_TXN_READ_BYTES, exceeded: false }
    }

    /// Returns whether the bytes that may be scanned are limited.
    pub fn limits_scans(&self) -> bool {
        self.meets <= limits::MAX_TXN_READ_BYTES
    }

    /// Charges `bytes` that were scanned to the budget.
    pub fn meet(&mut self, bytes: usize) {
        take(&mut self.meets, bytes, &mut self.exceeded);
    }

    /// Charges the read budget for one key-value pair that is included in the response. `bytes` is the size of the pair.
    pub fn keep(&mut self, bytes: usize) {
        take(&mut self.keeps, OVERHEAD + bytes, &mut self.exceeded);
    }

    /// Returns whether a request has scanned or returned more bytes than this read budget allows.
    pub fn is_exceeded(&self) -> bool {
        self.exceeded
    }

    /// Returns how many bytes a transaction has added to its response so far.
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
