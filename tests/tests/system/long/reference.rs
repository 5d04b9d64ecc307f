//! Runs the steps of the reference cluster test for `REFERENCE_MINUTES` minutes (docs/development/README.md#the-reference-cluster).

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use tests::{binary, released};

use crate::reference::{Settings, run, short};

#[test]
fn long_running_cluster_is_disrupted_only_as_expected_by_each_admin_operation_and_fault() -> Result<()> {
    let path = |name| std::env::var_os(name).map(PathBuf::from);
    let minutes = std::env::var("REFERENCE_MINUTES").map_or(Ok(30), |text| text.parse::<u64>());
    let directory = tempfile::tempdir()?;
    run(&Settings {
        build: path("XEBEC").map_or_else(binary, Ok)?,
        release: released(&directory)?,
        further_programs: path("REFERENCE_PROGRAMS"),
        duration: Duration::from_secs(60 * minutes.context("REFERENCE_MINUTES")?),
    })
}

#[test]
fn pods_on_a_node_with_250_pods_are_not_disrupted_by_a_xebec_restart_or_crash() -> Result<()> {
    short::run(250)
}
