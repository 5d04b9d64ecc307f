//! The part of the testbed that the unit tests of product crates use. `testbed` re-exports all of it.
//!
//! It is a crate of its own so that a change of the testbed does not compile those tests again. Keep it small.

pub mod fill_disk;
mod hung_mount;
mod ports;
pub mod skip;

pub use hung_mount::HungMount;
pub use ports::free_port;
