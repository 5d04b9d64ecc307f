//! Tests that a cluster recovers without intervention, and reports its problems until it has. Each test has hosts of its own, and needs
//! root.

mod agents;
mod drills;
mod full_disks;
pub(crate) mod key_files;
mod lost_writes;
mod masters;
mod network;
mod ordinary_pods;
mod redundancy;
mod restore;
mod revoked;
mod rotations;
mod runtime;
mod succession;
mod two_faults;
mod vanished;
