//! Helpers that run a program to completion and capture its output as text.

use std::io::Write;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};

/// The output and the exit status of a program.
#[derive(Debug, Clone)]
pub struct Output {
    pub success: bool,
    pub stdout: String,
    pub stderr: String,
}

impl Output {
    /// Returns the standard output if the program succeeded. Otherwise it returns an error that holds both its standard output and its
    /// standard error.
    pub fn ok(self) -> Result<String> {
        if !self.success {
            bail!("{}{}", self.stdout, self.stderr);
        }
        Ok(self.stdout)
    }
}

/// Runs the command with `input` on its standard input.
pub fn run(command: &mut Command, input: &str) -> Result<Output> {
    let name = format!("{command:?}");
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("cannot start {name}"))?;
    let mut stdin = child.stdin.take().context("piped above")?;
    let input = input.to_owned();
    // In a thread of its own: a program may write much before it has read all.
    let writer = std::thread::spawn(move || drop(stdin.write_all(input.as_bytes())));
    let output = child.wait_with_output().with_context(|| format!("waiting for {name}"))?;
    drop(writer.join());
    let output = Output {
        success: output.status.success(),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    };
    crate::debug_text::check_output(command, [&output.stdout, &output.stderr]);
    Ok(output)
}

/// Runs the command without input, and returns its standard output. If it fails, the error has all that it printed.
pub fn output(command: &mut Command) -> Result<String> {
    let ended = command.output();
    printed(command, ended)
}

/// Runs the command like [`output`], but asynchronously.
pub async fn output_async(command: &mut tokio::process::Command) -> Result<String> {
    let ended = command.kill_on_drop(true).output().await;
    printed(command.as_std(), ended)
}

fn printed(command: &Command, ended: std::io::Result<std::process::Output>) -> Result<String> {
    let ended = ended.with_context(|| format!("{command:?}"))?;
    let stderr = String::from_utf8_lossy(&ended.stderr);
    let stdout = String::from_utf8_lossy(&ended.stdout);
    ensure!(ended.status.success(), "{command:?}: {stdout}{}", stderr.trim());
    Ok(stdout.into_owned())
}

/// Fails unless `text` contains `part`. The error shows both.
pub fn contains(text: &str, part: &str) -> Result<()> {
    ensure!(text.contains(part), "expected {part:?} in:\n{text}");
    Ok(())
}
