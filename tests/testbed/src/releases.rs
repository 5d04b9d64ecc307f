//! The binaries of earlier releases, which are part of the external test data.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;
use testbed_core::skip;

use crate::command::run;

/// The commits of all releases, oldest first.
pub const RELEASES: [&str; 7] = ["3386ab4", "e5104f9", "118910e", "6a710e88", "48be6ec9", "b104d60b", "84b4d69f"];

/// Unpacks the binary of the latest release into `directory` and returns its path, for tests that upgrade from that release. Returns `None`
/// if the external test data is missing.
pub fn released(directory: &tempfile::TempDir) -> Result<Option<PathBuf>> {
    released_at(RELEASES[RELEASES.len() - 1], directory)
}

/// Unpacks and returns the binary of one of [`RELEASES`]. Without the external test data it returns `None`, and the test counts as skipped.
pub fn released_at(commit: &str, directory: &tempfile::TempDir) -> Result<Option<PathBuf>> {
    let Some(packed) = skip::outside_data(&format!("released/{commit}/xebec.xz")) else {
        return Ok(None);
    };
    crate::debug_text::allow();
    let program = directory.path().join("xebec");
    let unpack = "xz -dc \"$1\" >\"$2\" && chmod +x \"$2\"";
    let mut command = Command::new("sh");
    command.args(["-c", unpack, "sh"]).arg(packed).arg(&program);
    run(&mut command, "")?.ok()?;
    Ok(Some(program))
}
