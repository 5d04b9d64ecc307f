//! Tests of upgrades from released versions: of their data, their firewalls, their nodes and their masters.

mod data;
mod firewalls;
mod manifests;
mod nodes;
mod tunnels;
mod versions;
