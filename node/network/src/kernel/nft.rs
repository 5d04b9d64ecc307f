//! Hands a ruleset to `nft` as one transaction: all of it takes effect, or nothing.
//!
//! It must not know what the rules mean.

use std::process::Stdio;

use node_io::find_program;
use tokio::process::Command;

use super::program::{complaint, feed};
use super::ruleset::Ruleset;
use crate::error::NetworkError;

/// Returns whether a chain of a table (`FAMILY NAME`) exists and has a rule that contains the text `part`.
pub(crate) async fn has_rules(table: &str, chain: &str, part: &str) -> bool {
    list(&format!("chain {table} {chain}")).await.contains(part)
}

/// Whether a table (`FAMILY NAME`) exists.
pub(crate) async fn has_table(table: &str) -> bool {
    let tables = list("tables").await;
    let mut names = tables.lines().map(|line| line.strip_prefix("table "));
    names.any(|name| name == Some(table))
}

/// Reads the names of an nftables table's chains and sets from the kernel, without their content. The result is empty if there is no such
/// table.
pub(crate) async fn outline(table: &str) -> Ruleset {
    let mut outline = Ruleset::default();
    for line in list(&format!("table {table}")).await.lines() {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["chain", name, "{"] => outline.fixed_chain(name, Vec::new()),
            ["set", name, "{"] => outline.set("set", name, ""),
            ["map", name, "{"] => outline.set("map", name, ""),
            ["counter", name, "{"] => outline.set("counter", name, ""),
            _ => {}
        }
    }
    outline
}

/// Returns the name and the packet count of each named counter in an nftables table.
pub(crate) async fn counters(table: &str) -> Vec<(String, u64)> {
    let listed = list(&format!("counters table {table}")).await;
    let words: Vec<&str> = listed.split_whitespace().collect();
    let counters = words.windows(5).filter_map(|words| match words {
        ["counter", name, "{", "packets", n] => Some(((*name).to_owned(), n.parse().ok()?)),
        _ => None,
    });
    counters.collect()
}

/// Returns the output of `nft list` without the elements of sets, or an empty string if it fails.
async fn list(what: &str) -> String {
    let Some(program) = find_program("nft") else {
        return String::new();
    };
    let mut command = Command::new(program);
    command.args(["--terse", "list"]);
    command.args(what.split_whitespace()).stdout(Stdio::piped());
    let printed = feed(&mut command, "").await.map(|(_, output)| output.stdout);
    String::from_utf8_lossy(&printed.unwrap_or_default()).into_owned()
}

/// Applies a ruleset atomically. `table` names it in errors.
pub(crate) async fn apply(table: &'static str, ruleset: &str) -> Result<(), NetworkError> {
    let program = find_program("nft").ok_or(NetworkError::NotInstalled { program: "nft", package: "nftables" })?;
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

/// Returns whether `nft` is installed, and has at least this version.
pub(crate) async fn is_at_least(version: [u32; 3]) -> bool {
    let Some(program) = find_program("nft") else {
        return false;
    };
    let mut command = Command::new(program);
    let printed = feed(command.arg("--version").stdout(Stdio::piped()), "").await;
    printed.is_ok_and(|(_, output)| {
        // `nftables v1.0.6 (Lester Gooch #5)`
        let text = String::from_utf8_lossy(&output.stdout);
        let numbers = text.split(|c: char| !c.is_ascii_digit());
        numbers.filter_map(|number| number.parse::<u32>().ok()).take(3).ge(version)
    })
}
