//! net-util: connecting to a name with several addresses, coalescing of a connection's small writes, and relaying between two connections.

pub mod connect;
pub mod cork;
pub mod relay;
