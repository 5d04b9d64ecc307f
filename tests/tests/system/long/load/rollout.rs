//! Runs a short version of `chaos rollout`, in which the leading master is killed in the middle of a rolling update on real nodes. Needs
//! root. The full version is described in docs/development/README.md.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use tests::{binary, contains};

#[test]
fn rolling_update_survives_the_loss_of_the_leading_master() -> Result<()> {
    let program = binary()?.with_file_name("chaos");
    ensure!(program.is_file(), "{} is not built", program.display());
    let directory = tempfile::tempdir()?;
    let mut command = Command::new(program);
    command.args(["rollout", "--runs=1", "--pods=12", "--data-dir"]);
    command.arg(directory.path().join("chaos"));
    // A build without optimizations on a busy machine: how long is the long form's business.
    command.args(["--write-limit=0", "--bind-limit=0"]);
    let output = command.output().context("chaos rollout")?;
    let printed = String::from_utf8_lossy(&output.stdout);
    println!("{printed}");
    let why = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{printed}\n{why}");
    contains(&printed, "each bound once and run once")?;
    contains(&printed, ", lost: 0")
}
