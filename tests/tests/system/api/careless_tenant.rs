//! The quick form of `tests/tenants`: one tenant's extreme objects do not disturb another tenant.

use anyhow::{Result, ensure};
use tests::{binary, example_images, python};

/// Every kind's highest numbers, and the largest objects of the kinds that cost the most.
const CASES: &str = "parameters|many volumes|highest|^(Pod . bound|(Service|NetworkPolicy|Role|ResourceClaim) .) largest";

#[test]
fn its_neighbour_notices_nothing() -> Result<()> {
    let mut python = python("tests/tenants/run.py", None)?;
    python.args([binary()?, example_images()?]);
    ensure!(
        python.args(["--only", CASES]).status()?.success(),
        "see the lines with FAIL"
    );
    Ok(())
}
