//! Measures the total, used and available bytes and inodes of the file system at a path.
//!
//! Upstream: `pkg/volume/metrics_statfs.go`.

use std::path::Path;

use file_util::disk_space;
use file_util::disk_space::DiskSpace;
use tonic::Status;

use super::driver::{Amount, Result, Usage};

/// Returns the usage of the file system that is mounted at `path`, or that contains it.
pub(super) fn fs_usage(path: &Path) -> Result<Usage> {
    let disk = DiskSpace::of(path);
    let disk = disk.map_err(|error| Status::internal(format!("{}: {error}", path.display())))?;
    let amount = |usage: disk_space::Usage| Amount {
        total: signed(usage.total),
        used: signed(usage.used()),
        available: signed(usage.available),
    };
    Ok(Usage { bytes: Some(amount(disk.bytes)), inodes: Some(amount(disk.inodes)), condition_message: None })
}

/// Converts an amount to the signed integer that the API uses.
pub(super) fn signed(amount: u64) -> i64 {
    i64::try_from(amount).unwrap_or(i64::MAX)
}
