//! Runs the quick subset of the cases in `tests/tenants`. They check that one tenant's extreme objects, such as very large ones, do not
//! disturb another tenant.

use anyhow::{Result, ensure};
use tests::{binary, example_images, python};

/// A regular expression that selects the quick cases of `tests/tenants` by name: an object of every kind with its numeric fields at their
/// maximum, and the largest allowed pod and Service. The part `tenants` of `make test-long` runs all cases.
const CASES: &str = "parameters|many volumes|highest|^(Pod . bound|Service .) largest";

#[test]
#[ignore = "slow"]
fn extreme_objects_of_one_tenant_do_not_disturb_another_tenant() -> Result<()> {
    let mut python = python("tests/tenants/run.py", None)?;
    python.args([binary()?, example_images()?]);
    ensure!(python.args(["--only", CASES]).status()?.success(), "see the lines with FAIL");
    Ok(())
}
