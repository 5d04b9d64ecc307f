//! Running a program to its end, with its output as text; and where installed programs are.

use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};

/// What a program said and how it ended.
#[derive(Debug, Clone)]
pub struct Output {
    pub success: bool,
    pub stdout: String,
    pub stderr: String,
}

impl Output {
    /// Standard output of a success; standard error as the error otherwise.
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
    let output = child
        .wait_with_output()
        .with_context(|| format!("waiting for {name}"))?;
    drop(writer.join());
    let output = Output {
        success: output.status.success(),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    };
    crate::debug_text::check_output(command, [&output.stdout, &output.stderr]);
    Ok(output)
}

/// Looks for a part of a text; the error shows both.
pub fn contains(text: &str, part: &str) -> Result<()> {
    ensure!(text.contains(part), "expected {part:?} in:\n{text}");
    Ok(())
}

/// Where the test setup has put what it gets from conda-forge: `bin/helm`, `bin/prometheus`, `bin/postgres` and their like.
/// None where it could not.
pub fn from_conda() -> Option<PathBuf> {
    let folder = cache()?.join("conda");
    folder.join("bin/helm").is_file().then_some(folder)
}

/// The folder with Debian's containerd 1.7, for [`crate::Cluster::with_node_and_programs`].
pub fn containerd_1_7() -> Result<PathBuf> {
    let folder = cache().map(|cache| cache.join("containerd-1.7/bin"));
    let folder = folder.filter(|folder| folder.join("containerd").is_file());
    folder.context("no containerd 1.7: run scripts/setup-tests.sh")
}

/// Where the test setup keeps what it has installed.
pub fn cache() -> Option<PathBuf> {
    let cache = std::env::var_os("XDG_CACHE_HOME")
        .map(PathBuf::from)
        .or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".cache")));
    Some(cache?.join("xebec"))
}
