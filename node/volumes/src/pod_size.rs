//! Limits the total size of the files that the agent writes into one pod's volumes. The limit is needed because most of these files are
//! kept in memory that is not charged to the pod, and a pod can mount one object a thousand times.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::error::OperationError;

const MAX_MIB: usize = 64;
/// The size of a memory page, which even the smallest file takes.
const PAGE_BYTES: usize = 4096;

/// A counter of the bytes that one setup pass has written for a pod's volumes so far.
#[derive(Default)]
pub(crate) struct PodSize(AtomicUsize);

impl PodSize {
    pub(crate) fn check(&self) -> Result<(), OperationError> {
        if self.0.load(Ordering::Relaxed) <= MAX_MIB << 20 {
            Ok(())
        } else {
            Err(OperationError::PodTooLarge { max_mib: MAX_MIB })
        }
    }

    pub(crate) fn add(&self, lengths: impl Iterator<Item = usize>) -> Result<(), OperationError> {
        let bytes = lengths.map(|length| length.max(PAGE_BYTES)).sum();
        self.0.fetch_add(bytes, Ordering::Relaxed);
        self.check()
    }
}
