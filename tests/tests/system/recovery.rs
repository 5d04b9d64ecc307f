//! Tests that a cluster recovers without intervention, and reports its problems until it has. Each test has hosts of its own, and needs
//! root.

mod agents;
mod full_disks;
mod lost_writes;
mod masters;
mod network;
mod ordinary_pods;
mod restore;
mod revoked;
mod runtime;
mod two_faults;
