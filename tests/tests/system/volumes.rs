//! Persistent volumes, built in and through CSI.

mod csi;
mod databases;
mod details;
mod local;
mod scheduling;
mod undo;
