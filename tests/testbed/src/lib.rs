//! The testbed owns the hosts, networks, processes, releases, faults and waiting of system tests, chaos and benchmarks.
//! It knows the binary and public APIs only.
//!
//! | To get | Use |
//! |---|---|
//! | masters and agents on hosts of their own, with any [`Fault`] | [`Testbed`] |
//! | the same from a script, where it outlives the command | [`Detached`], which is the command `testbed` |
//! | machines that a test starts one by one | [`Network`], [`Host`], [`Machine`] |
//! | a machine with systemd and SSH, which can lose power | [`FreshMachine`] |
//! | one master in the test's own network | [`Cluster`] |
//! | members of the store or of etcd, with etcdctl | [`StoreProcess`], [`StoreCluster`] |
//! | servers whose disk and CPU time a benchmark measures | [`Loopback`] |
//! | a check of `xebec status` against what a user sees | [`probe`] |
//! | one fault, for a cluster that is put together elsewhere | [`Host::set_losses`], [`Delays`], [`Disk`], [`Preload`], [`MemoryCap`], [`HungMount`] |

mod background;
mod cluster;
mod command;
mod debug_text;
mod detached;
mod etcd;
mod faults;
mod files;
pub mod flags;
mod form;
mod fresh_machine;
mod host;
mod kubectl;
mod loopback;
mod machine;
mod network;
mod plan;
pub mod probe;
mod process;
pub mod processes;
mod random;
mod releases;
pub mod sandbox;
mod store_cluster;
mod testbed;
mod wait;

pub use background::Background;
pub use cluster::Cluster;
pub use command::{Output, contains, output, output_async, run};
pub use detached::{Detached, Setup};
pub use etcd::{Etcdctl, Program, StoreProcess, etcd_3_4, etcd_3_5};
pub use faults::{
    CLOCK_OFFSET, Delays, Disk, Fault, MemoryCap, PacketLoss, Preload, Resource, SLOW_FSYNC, can_delay, cap_cpu,
    hang_empty_dirs,
};
pub use files::{
    beside, binary, built, cache, containerd_1_7, example_images, from_conda, provide_images, python, python_clients,
    repository, script,
};
pub use form::short_or_long;
pub use fresh_machine::FreshMachine;
pub use host::Host;
pub use kubectl::{Kubectl, kubectls};
pub use loopback::{Loopback, LoopbackMember};
pub use machine::{Machine, clean_data, crash_count, forget_crashes, ready_nodes, token, xebec};
pub use network::Network;
pub use plan::Plan;
pub use process::{Process, tail};
pub use processes::ProcessId;
pub use random::Random;
pub use releases::{RELEASES, released, released_at};
pub use sandbox::ensure_root_in_sandbox;
pub use store_cluster::{StoreCluster, StoreMember};
pub use testbed::Testbed;
pub use testbed_core::{HungMount, fill_disk, free_port, skip};
pub use wait::{eventually, eventually_async, until};
