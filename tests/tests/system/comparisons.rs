//! Tests that Xebec's responses match the recorded responses of upstream's programs, except where the manual lists a difference. Needs
//! root.
//!
//! Each comparison is a script in `comparisons/`. The environment variable `XEBEC` names another binary to test, and `COMPARISONS_RECORD`
//! records upstream's responses again.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use tests::{binary, ensure_root_in_sandbox, example_images, python};

fn compare(subject: &str) -> Result<()> {
    ensure_root_in_sandbox()?;
    let xebec = std::env::var_os("XEBEC").map(PathBuf::from);
    let xebec = xebec.map_or_else(binary, Ok)?;
    let script = format!("tests/tests/system/comparisons/compare_{subject}.py");
    let mut command = python(&script, None)?;
    let status = command.arg(xebec).arg(example_images()?).status()?;
    ensure!(status.success(), "{script} ended with {status}");
    Ok(())
}

/// Runs the script `compare_{subject}.py`, which compares Xebec's control plane with upstream's behaviour. For the subject `controllers` it
/// removes `COMPARISONS_RECORD` from the script's environment, because the long tests record upstream's results for those scenarios
/// separately, all in one run.
fn compare_control_plane(subject: &str, flags: &[&str]) -> Result<()> {
    ensure_root_in_sandbox()?;
    let script = format!("tests/tests/system/comparisons/compare_{subject}.py");
    let mut command = python(&script, None)?;
    if subject == "controllers" {
        command.env_remove("COMPARISONS_RECORD");
    }
    let xebec = std::env::var_os("XEBEC").map(PathBuf::from);
    let xebec = xebec.map_or_else(binary, Ok)?;
    let status = command.arg(xebec).args(flags).status()?;
    ensure!(status.success(), "{script} ended with {status}");
    Ok(())
}

#[test]
fn request_sequences_get_the_same_responses_as_from_kube_apiserver() -> Result<()> {
    compare_control_plane("api", &[])
}

#[test]
fn controllers_and_scheduler_reach_the_same_states_as_upstream() -> Result<()> {
    compare_control_plane("controllers", &["--gate=1"])
}

#[test]
#[ignore = "slow"]
fn controllers_reach_the_same_states_as_upstream_after_a_leader_change() -> Result<()> {
    compare_control_plane("controllers", &["--gate=3"])
}

#[test]
#[ignore = "slow"]
fn tls_peers_are_accepted_or_rejected_as_by_the_tls_library_of_the_go_language() -> Result<()> {
    compare("tls")
}

#[test]
fn dns_queries_get_the_same_responses_as_from_coredns() -> Result<()> {
    compare("dns")
}
