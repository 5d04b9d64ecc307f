//! Tests that a binary built by `cargo install` can run a cluster with pods.

use anyhow::Result;
use tests::{Machine, Network, WEB, across_nodes, binary, ready_nodes};

/// Checks that the binary from `cargo install` runs pods. `scripts/build-by-cargo-install.sh` builds it for this test.
#[test]
fn binary_from_cargo_install_runs_pods() -> Result<()> {
    let program = binary()?.with_file_name("installed/bin/xebec");
    let network = Network::new()?;
    let mut master = Machine::start_program(program, network.host(10)?, "server", "master-1", &[])?;
    let kubectl = master.kubectl()?;
    ready_nodes(&kubectl, 1)?;
    kubectl.run_with("apply -f -", WEB)?;
    across_nodes(&kubectl, &["master-1"])
}
