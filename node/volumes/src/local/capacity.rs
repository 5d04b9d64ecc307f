//! Computes how much of the node's disk is available for volumes: the free space, less what pods, container images and logs need. It does
//! no I/O.
//!
//! A volume's image file is allocated at its full size at once, so space that was promised to claims does not count as free.

use node_core::thresholds::{Resource, Supply, Thresholds};
use tonic::Status;

use crate::driver::Result;

const MIB: u64 = 1 << 20;
/// The upper limit, in bytes, on the headroom, which is the space that local volumes leave free in addition to the eviction threshold. The
/// headroom is twice that threshold, up to this limit. With default settings, volumes then fill the disk only to the level at which image
/// garbage collection begins, and a large image pull evicts no pod.
const MAX_HEADROOM_BYTES: u64 = 20 << 30;

/// The disk space that volumes must leave free.
#[derive(Debug, Clone, Default)]
pub(super) struct Reserved {
    pub(super) eviction: Thresholds,
    /// The number of bytes that the administrator has reserved for the system.
    pub(super) system: u64,
}

impl Reserved {
    /// Returns the number of bytes on `disk` that are still available for new volumes, rounded down to whole MiB.
    pub(super) fn capacity(&self, disk: Supply) -> u64 {
        disk.free.saturating_sub(self.for_new(disk.all)) / MIB * MIB
    }

    /// Returns how many bytes must stay free on a disk of `all` bytes when a new local volume is created on it.
    pub(super) fn for_new(&self, all: u64) -> u64 {
        let (pressure, headroom) = self.threshold_and_headroom(all);
        pressure + headroom + self.system
    }

    /// Returns how many bytes must stay free on a disk of `all` bytes when the data of deleted volumes is kept on it. This is less than
    /// must stay free when a volume is created, so that a node that is full of volumes can still keep deleted ones.
    pub(super) fn for_kept(&self, all: u64) -> u64 {
        let (pressure, headroom) = self.threshold_and_headroom(all);
        pressure + headroom / 2
    }

    fn threshold_and_headroom(&self, all: u64) -> (u64, u64) {
        let pressure = self.eviction.least(Resource::Disk, all);
        (pressure, pressure.saturating_mul(2).min(MAX_HEADROOM_BYTES))
    }

    /// Returns an error if allocating `bytes` on `disk` would use space that is reserved for the node.
    pub(super) fn admit(&self, disk: Supply, bytes: u64) -> Result<()> {
        Self::fit(bytes, self.capacity(disk))
    }

    /// Checks that the disk has room for a restored volume of `bytes`. Unlike a new volume, it may use the headroom above the eviction
    /// threshold, because its data would otherwise be lost.
    pub(super) fn admit_restored(&self, disk: Supply, bytes: u64) -> Result<()> {
        let (pressure, _) = self.threshold_and_headroom(disk.all);
        Self::fit(bytes, disk.free.saturating_sub(pressure + self.system))
    }

    fn fit(bytes: u64, capacity: u64) -> Result<()> {
        if bytes <= capacity {
            return Ok(());
        }
        Err(Status::resource_exhausted(format!(
            "not enough free storage on this node: {} are needed, {} are left for volumes",
            text(bytes.div_ceil(unit(bytes)), unit(bytes)),
            text(capacity / unit(capacity), unit(capacity))
        )))
    }
}

/// Rounds a claim's size up to the size of its image: whole MiB, and at least the `least` bytes that the file system needs.
pub(super) fn rounded(bytes: u64, least: u64) -> Result<u64> {
    let whole = bytes.max(least).checked_next_multiple_of(MIB);
    // Files end at the largest signed number.
    let whole = whole.filter(|bytes| i64::try_from(*bytes).is_ok());
    whole.ok_or_else(|| Status::invalid_argument(format!("{bytes} bytes are too many for a volume")))
}

/// Returns the size in bytes of the unit, MiB or GiB, in which the amount `bytes` is shown. The unit is coarse, so that the message about a
/// problem does not change from one second to the next.
fn unit(bytes: u64) -> u64 {
    const GIB: u64 = 1 << 30;
    if bytes < 4 * GIB { MIB } else { GIB }
}

fn text(amount: u64, unit: u64) -> String {
    format!("{amount}{}", if unit == MIB { "Mi" } else { "Gi" })
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn capacity_for_volumes_excludes_the_disk_space_reserved_for_the_node() {
        let check = |all: u64, free: u64, system: u64, expect: u64| {
            let eviction = "nodefs.available<5%".parse().expect("valid");
            let capacity = Reserved { eviction, system }.capacity(Supply { free, all });
            assert_eq!(capacity, expect, "{free} of {all}");
        };
        check(20 * GIB, 10 * GIB, 0, 7 * GIB);
        check(200 * GIB, 100 * GIB, 0, 70 * GIB);
        check(200 * GIB, 100 * GIB, 5 * GIB, 65 * GIB);
        check(2000 * GIB, 200 * GIB, 0, 80 * GIB);
        check(200 * GIB, 30 * GIB, 0, 0);
        check(200 * GIB, 30 * GIB + MIB + 1, 0, MIB);
    }

    #[test]
    fn volume_that_does_not_fit_is_refused_with_requested_and_available_size() {
        let disk = Supply { free: 10 * GIB, all: 20 * GIB };
        let eviction = "nodefs.available<5%".parse().expect("valid");
        let keep = Reserved { eviction, system: 0 };
        assert!(keep.admit(disk, 7 * GIB).is_ok());
        assert!(keep.admit_restored(disk, 8 * GIB).is_ok());
        assert!(keep.admit_restored(disk, 10 * GIB).is_err());
        assert!(keep.admit_restored(Supply { free: 0, ..disk }, 0).is_ok());
        let refused = keep.admit(disk, 9 * GIB).expect_err("too much");
        assert_eq!(refused.code(), tonic::Code::ResourceExhausted);
        assert_eq!(refused.message(), "not enough free storage on this node: 9Gi are needed, 7Gi are left for volumes");
    }

    #[test]
    fn volume_sizes_are_rounded_to_whole_mib_and_overflow_is_rejected() {
        let check = |bytes, expect| assert_eq!(rounded(bytes, 16 * MIB).ok(), expect, "{bytes}");
        check(1, Some(16 * MIB));
        check(GIB, Some(GIB));
        check(GIB + 1, Some(GIB + MIB));
        check(i64::MAX as u64, None);
        check(u64::MAX, None);
    }
}
