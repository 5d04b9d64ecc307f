//! Runs a short form of `chaos slow-disk`, which tests three store members on slow disks and checks its own results.

use std::process::Command;

use anyhow::{Result, ensure};
use tests::{SLOW_FSYNC, binary, built, run};

/// The number of seconds for which the test keeps each level of injected disk latency.
const STEP: &str = "2";

/// self-repair.md: "A slow disk does not cause … pauses in serializable reads".
#[test]
fn members_with_slow_disks_reject_no_request_and_lose_no_write() -> Result<()> {
    let xebec = binary()?;
    let (chaos, shim) = (built("chaos")?, built(SLOW_FSYNC)?);
    let directory = tempfile::tempdir()?;
    let mut command = Command::new(chaos);
    command
        .args(["slow-disk", "--members=3", "--clients=10", "--seconds", STEP])
        .arg(format!("--start=xebec={}", xebec.display()))
        .arg(format!("--shim={}", shim.display()))
        .arg(format!("--data-dir={}", directory.path().display()));
    let printed = run(&mut command, "")?.ok()?;
    ensure!(printed.contains("after the disk has recovered"), "{printed}");
    Ok(())
}
