//! net-util: coalescing of a connection's small writes, and relaying between two connections.

pub mod cork;
pub mod relay;
