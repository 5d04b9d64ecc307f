//! Runs `iptables` and `iptables-restore`: the rules themselves are told by whoever needs them.
//!
//! Where a host has two kinds of iptables, the one that is called `iptables` is the one that others use too.

use std::ffi::OsStr;
use std::process::{Output, Stdio};
use std::time::Duration;

use tokio::process::Command;
use tokio::time::{Interval, interval};

use super::NetworkError;
use super::program::{complaint, feed};
use crate::containerd::find_program;

/// How long others may hold the lock of the tables, in seconds.
const WAIT: &str = "--wait=5";
/// How often somebody looks whether rules are still there: iptables tells nobody.
pub(crate) const LOOK_PERIOD: Duration = Duration::from_secs(30);

/// Whether iptables is installed.
pub(crate) fn is_installed() -> bool {
    find_program("iptables").is_some() && find_program("iptables-restore").is_some()
}

async fn run(
    program: &'static str,
    arguments: impl IntoIterator<Item = impl AsRef<OsStr>>,
    input: &str,
) -> Result<Output, NetworkError> {
    let path = find_program(program).ok_or(NetworkError::NotInstalled {
        program,
        package: "iptables",
    })?;
    let refused = |error: std::io::Error| NetworkError::Iptables {
        reason: format!("{program}: {error}"),
    };
    let mut command = Command::new(path);
    command.args(arguments).stdout(Stdio::piped());
    let (_, output) = feed(&mut command, input).await.map_err(refused)?;
    Ok(output)
}

fn checked(output: Output) -> Result<String, NetworkError> {
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(NetworkError::Iptables {
        reason: complaint(&output),
    })
}

/// Applies text as `iptables-restore` reads it; chains that are not in it stay.
pub(crate) async fn restore(text: &str) -> Result<(), NetworkError> {
    checked(run("iptables-restore", ["--noflush", WAIT], text).await?).map(drop)
}

/// All chains and rules as text.
pub(crate) async fn save() -> Result<String, NetworkError> {
    checked(run("iptables-save", [""; 0], "").await?)
}

/// Where a rule is put among those of others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    First,
    Last,
}

async fn change(verb: &str, [table, chain, rule]: [&str; 3]) -> Result<Output, NetworkError> {
    let rule = rule.split(' ');
    run(
        "iptables",
        [WAIT, "-t", table, verb, chain].into_iter().chain(rule),
        "",
    )
    .await
}

/// Whether a chain of others has a rule, given as table, chain and rule.
async fn has(rule: [&str; 3]) -> Result<bool, NetworkError> {
    Ok(change("-C", rule).await?.status.success())
}

/// Notices when somebody else deletes rules. A wait that is given up and begun anew does not put the next look off.
pub(crate) struct RuleWatch(Interval);

impl RuleWatch {
    pub(crate) fn new() -> RuleWatch {
        RuleWatch(interval(LOOK_PERIOD))
    }

    /// Waits until iptables is installed and lacks one of the rules.
    pub(crate) async fn gone(&mut self, rules: &[[&str; 3]]) {
        loop {
            self.0.tick().await;
            for rule in rules {
                if matches!(has(*rule).await, Ok(false)) {
                    return;
                }
            }
        }
    }
}

/// Puts a rule into a chain of others, unless it is there.
pub(crate) async fn ensure(rule: [&str; 3], place: Place) -> Result<(), NetworkError> {
    if has(rule).await? {
        return Ok(());
    }
    let verb = match place {
        Place::First => "-I",
        Place::Last => "-A",
    };
    checked(change(verb, rule).await?).map(drop)
}

/// Removes a rule from a chain of others, if it is there.
pub(crate) async fn remove(rule: [&str; 3]) -> Result<(), NetworkError> {
    if has(rule).await? {
        checked(change("-D", rule).await?)?;
    }
    Ok(())
}
