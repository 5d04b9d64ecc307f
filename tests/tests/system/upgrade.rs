//! Tests of upgrades from released versions: of their data, their nodes and their masters.

mod data;
mod nodes;
mod tunnels;
mod versions;
