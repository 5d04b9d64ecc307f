//! Persistent volumes, built in and through CSI.

mod csi;
mod databases;
mod local;
mod scheduling;
