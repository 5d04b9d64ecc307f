//! The faults that a test can inject, and the mechanisms that inject them. The `chaos` program uses the same mechanisms.

mod cpu;
mod delay;
mod disk;
mod loss;
mod memory;
mod mounts;
mod preload;

use std::time::Duration;

pub use cpu::cap_cpu;
pub use delay::{Delays, can_delay};
pub use disk::{Disk, Resource};
pub use loss::PacketLoss;
pub use memory::MemoryCap;
pub use mounts::hang_empty_dirs;
pub use preload::{CLOCK_OFFSET, Preload, SLOW_FSYNC};

/// A fault of one machine of a [`crate::Testbed`]. Network faults do not affect the test's own connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// No packet passes between the machine and the others.
    Partition,
    /// This percentage of the packets between the machine and the others is lost, in each direction.
    Loss { percent: u64 },
    /// The round trip between the machine and the others takes this long, which may be many seconds.
    Delay(Duration),
    /// Every fsync takes this much longer.
    SlowDisk(Duration),
    /// The disk of the data directory has no byte left.
    FullDisk,
    /// Every access to an `emptyDir` of the machine's present pods hangs.
    HungMount,
    /// The kernel kills the process once it has taken this much more memory.
    MemoryCap { bytes: u64 },
    /// The machine's wall clock is off by `seconds`.
    ClockJump { seconds: i64 },
    /// The process gets SIGSTOP.
    Pause,
    /// The process gets SIGKILL. Its containers keep running.
    Kill,
}
