//! Shared code of the whole-system tests. It re-exports the whole `testbed` crate, and adds the clients, servers and manifests that tests
//! in several areas use.
//!
//! It uses the product only through the `xebec` binary and its public APIs.

mod certificates;
mod curl;
mod firewall;
mod identity_provider;
mod pages;
mod programs;
mod web;
mod websocket;

pub use certificates::Certificates;
pub use curl::Curl;
pub use firewall::{Firewalld, Ufw, firewall_commands, firewall_commands_for};
pub use identity_provider::IdentityProvider;
pub use pages::{bare, block, no_procedure_left_out, no_witness_command_left_out, nothing_left_out};
pub use programs::node_programs;
pub use testbed::*;
pub use web::{WEB, across_nodes};
pub use websocket::{messages_of, over_websocket, websocket_messages};
