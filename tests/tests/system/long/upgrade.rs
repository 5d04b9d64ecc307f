//! Tests a rolling upgrade from the last release and its rollback, under load. Between the two, the cluster's Kubernetes version is raised
//! and lowered again.

use anyhow::{Result, ensure};
use tests::{binary, contains, released};

use crate::chaos::run_chaos;

/// Checks a rolling upgrade and rollback of masters and nodes under load. If the released binary is not available, this version is upgraded
/// to itself. How long clients have to wait is checked only by the long-running form of this test.
#[test]
fn masters_and_nodes_are_upgraded_and_rolled_back_under_load() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let older = released(&directory)?.map_or_else(binary, Ok)?;
    let printed = run_chaos(
        "run",
        &[
            "--level=cluster",
            "--minutes=0",
            "--seed=1",
            "--rate=40",
            "--leader-change-seconds=15",
            &format!("--program={}", older.display()),
            &format!("--upgrade-to={}", binary()?.display()),
        ],
    )?;
    ensure!(printed.matches("way back of").count() == 5 && printed.matches("kill leader").count() == 2);
    contains(&printed, "Kubernetes 1.38")?;
    contains(&printed, "Kubernetes 1.37")?;
    contains(&printed, "containers     holds")
}
