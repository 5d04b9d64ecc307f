//! Other programs, run to their end.

use std::process::{Command, Output};

use anyhow::{Context, Result, ensure};

/// What it printed; if it fails, what it complained of is the error.
pub fn run(command: &mut Command) -> Result<String> {
    let output = command.output();
    printed(command, output)
}

/// The same, while other tasks go on.
pub async fn run_async(command: &mut tokio::process::Command) -> Result<String> {
    let output = command.kill_on_drop(true).output().await;
    printed(command.as_std(), output)
}

fn printed(command: &Command, output: std::io::Result<Output>) -> Result<String> {
    let output = output.with_context(|| format!("{command:?}"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    let printed = String::from_utf8_lossy(&output.stdout);
    ensure!(
        output.status.success(),
        "{command:?}: {printed}{}",
        said.trim()
    );
    Ok(printed.into_owned())
}
