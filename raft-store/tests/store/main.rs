//! Black-box tests of the store with real disks, threads and connections. They are one program, because each further program would compile
//! openraft again.

#![allow(clippy::unwrap_used)]

mod cluster;
mod corruption;
mod crash;
mod delays;
mod disaster;
mod formats;
mod full_disk;
mod harness;
mod kill;
mod large_values;
mod metrics;
mod one_member;
mod quota;
mod repair;
mod snapshot;
