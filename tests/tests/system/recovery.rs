//! A cluster that is left alone comes back by itself, and shows while it has not. Each test has hosts of its own; needs root.

mod agents;
mod full_disks;
mod lost_writes;
mod masters;
mod network;
mod ordinary_pods;
mod restore;
mod runtime;
mod two_faults;
