//! Tests of persistent volumes, both the built-in ones and those from CSI drivers.

mod csi;
mod databases;
mod details;
mod local;
mod scheduling;
mod undo;
