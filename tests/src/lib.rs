//! What whole-system tests share: a cluster of real processes, the real kubectl, waiting for conditions.
//!
//! Knows the binary and public APIs only.

mod background;
mod certificates;
mod cluster;
mod command;
mod debug_text;
mod etcd;
mod firewall;
mod hosts;
mod identity_provider;
mod kubectl;
mod machine;
mod pages;
mod process;
mod sandbox;
mod store_cluster;
mod wait;
mod web;
mod websocket;

pub use background::Background;
pub use certificates::Certificates;
pub use cluster::{
    Cluster, RELEASES, binary, clean_data, example_images, provide_images, released, released_at,
    repository,
};
pub use command::{Output, cache, containerd_1_7, contains, from_conda, run};
pub use etcd::{Etcdctl, Program, StoreProcess, etcd_3_4, etcd_3_5, python_clients};
pub use firewall::{Ufw, firewall_commands};
pub use hosts::{Host, Network};
pub use identity_provider::IdentityProvider;
pub use kubectl::{Kubectl, kubectls};
pub use machine::{Machine, ready_nodes, token, xebec};
pub use pages::{
    bare, block, no_procedure_left_out, no_witness_command_left_out, nothing_left_out,
};
pub use process::Process;
pub use sandbox::ensure_root_in_sandbox;
pub use store_cluster::{StoreCluster, StoreMember};
pub use testbed_core::free_port;
pub use wait::{eventually, eventually_async};
pub use web::{WEB, across_nodes};
pub use websocket::{messages_of, over_websocket, websocket_messages};
