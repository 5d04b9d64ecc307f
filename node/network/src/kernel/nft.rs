//! Hands a ruleset to `nft` as one transaction: all of it takes effect, or nothing.
//!
//! It must not know what the rules mean.

use std::process::Stdio;

use node_io::find_program;
use tokio::process::Command;

use super::program::{complaint, feed};
use crate::error::NetworkError;

/// Whether a chain of a table (`FAMILY NAME`) exists and has rules that `part` occurs in.
pub(crate) async fn has_rules(table: &str, chain: &str, part: &str) -> bool {
    let Some(program) = find_program("nft") else {
        return false;
    };
    let mut command = Command::new(program);
    command.args(["--terse", "list", "chain"]);
    command.args(table.split_whitespace()).arg(chain);
    let listed = feed(command.stdout(Stdio::piped()), "").await;
    listed.is_ok_and(|(_, output)| String::from_utf8_lossy(&output.stdout).contains(part))
}

/// Applies a ruleset atomically. `table` names it in errors.
pub(crate) async fn apply(table: &'static str, ruleset: &str) -> Result<(), NetworkError> {
    let program = find_program("nft").ok_or(NetworkError::NotInstalled {
        program: "nft",
        package: "nftables",
    })?;
    let refused = |reason: String| NetworkError::Nft { table, reason };
    let mut command = Command::new(program);
    command.args(["-f", "-"]).stdout(Stdio::null());
    let fed = feed(&mut command, ruleset).await;
    let (written, output) = fed.map_err(|error| refused(error.to_string()))?;
    if !output.status.success() {
        return Err(refused(complaint(&output)));
    }
    written.map_err(|error| refused(error.to_string()))
}
