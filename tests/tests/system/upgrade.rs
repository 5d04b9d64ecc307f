//! Data, nodes and masters of released versions.

mod data;
mod nodes;
mod versions;
