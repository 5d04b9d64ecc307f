//! Runs `iptables` and `iptables-restore`; the callers provide the rules.
//!
//! Where a host has two variants of iptables, the one named `iptables` is used, as other programs do.
//!
//! Upstream: `pkg/util/iptables`.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::process::{Output, Stdio};

use node_io::find_program;
use tokio::process::Command;
use tokio::time::{Interval, MissedTickBehavior, interval};

use super::program::{complaint, feed};
use super::table_watch::TableWatch;
use crate::error::NetworkError;
use crate::family::IpFamily;
use crate::report::POLL_PERIOD;

/// The flag that sets how many seconds to wait for another program to release the iptables lock.
const WAIT_FLAG: &str = "--wait=5";

/// Returns the iptables programs of an IP family: the one for single rules, the restore program and the save program.
fn programs(family: IpFamily) -> [&'static str; 3] {
    match family {
        IpFamily::V4 => ["iptables", "iptables-restore", "iptables-save"],
        IpFamily::V6 => ["ip6tables", "ip6tables-restore", "ip6tables-save"],
    }
}

/// Whether iptables is installed.
pub(crate) fn is_installed(family: IpFamily) -> bool {
    programs(family).iter().all(|program| find_program(program).is_some())
}

async fn run(
    program: &'static str,
    arguments: impl IntoIterator<Item = impl AsRef<OsStr>>,
    input: &str,
) -> Result<Output, NetworkError> {
    let path = find_program(program).ok_or(NetworkError::NotInstalled { program, package: "iptables" })?;
    let refused = |error: std::io::Error| NetworkError::Iptables { reason: format!("{program}: {error}") };
    let mut command = Command::new(path);
    command.args(arguments).stdout(Stdio::piped());
    let (_, output) = feed(&mut command, input).await.map_err(refused)?;
    Ok(output)
}

fn checked(output: Output) -> Result<String, NetworkError> {
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(NetworkError::Iptables { reason: complaint(&output) })
}

/// Applies text as `iptables-restore` reads it; chains that are not in it stay.
pub(crate) async fn restore(family: IpFamily, text: &str) -> Result<(), NetworkError> {
    checked(run(programs(family)[1], ["--noflush", WAIT_FLAG], text).await?).map(drop)
}

/// All chains and rules as text.
pub(crate) async fn save(family: IpFamily) -> Result<String, NetworkError> {
    checked(run(programs(family)[2], [""; 0], "").await?)
}

/// The chains and rules of one table as text.
pub(crate) async fn save_table(family: IpFamily, table: &str) -> Result<String, NetworkError> {
    checked(run(programs(family)[2], ["-t", table], "").await?)
}

async fn change(family: IpFamily, verb: &str, [table, chain, rule]: [&str; 3]) -> Result<Output, NetworkError> {
    let rule = rule.split(' ');
    run(programs(family)[0], [WAIT_FLAG, "-t", table, verb, chain].into_iter().chain(rule), "").await
}

/// Returns whether a chain that Xebec does not own has a rule, given as table, chain and rule.
async fn has(family: IpFamily, rule: [&str; 3]) -> Result<bool, NetworkError> {
    Ok(change(family, "-C", rule).await?.status.success())
}

/// Signals when the iptables rules should be compared again. iptables on nftables sends notifications; legacy iptables is polled.
pub(crate) struct RuleWatch {
    tables: TableWatch,
    timer: Interval,
    installed: bool,
    /// Whether the iptables rules have changed since they were last compared with the desired rules. If so, they are compared at the
    /// timer's next tick. With many Services, comparing them after every change is too expensive.
    seen: bool,
    due: bool,
}

impl RuleWatch {
    pub(crate) fn new(tables: &'static [&'static str]) -> Result<RuleWatch, NetworkError> {
        let mut timer = interval(POLL_PERIOD);
        timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Ok(RuleWatch {
            tables: TableWatch::new(tables)?,
            timer,
            installed: is_installed(IpFamily::V4),
            seen: false,
            due: false,
        })
    }

    /// Waits until the iptables rules are due to be compared again, so that [`Self::take`] returns true. Cancel safe.
    pub(crate) async fn changed(&mut self) {
        while !self.due {
            tokio::select! {
                () = self.tables.changed() => self.seen |= self.tables.take() > 0,
                _ = self.timer.tick() => {
                    let is_new = !self.installed && is_installed(IpFamily::V4);
                    self.installed |= is_new;
                    let changed = std::mem::take(&mut self.seen) || is_new;
                    self.due = self.installed && (changed || has_legacy_tables());
                }
            }
        }
    }

    pub(crate) fn take(&mut self) -> bool {
        std::mem::take(&mut self.due)
    }
}

fn has_legacy_tables() -> bool {
    ["ip_tables_names", "ip6_tables_names"]
        .iter()
        .any(|file| std::fs::read(format!("/proc/thread-self/net/{file}")).is_ok_and(|names| !names.is_empty()))
}

/// The parsed output of `iptables-save`: the rules of each chain, keyed by table and chain.
#[derive(Debug, Default)]
pub(crate) struct Saved<'a>(BTreeMap<(&'a str, &'a str), Vec<&'a str>>);

impl<'a> Saved<'a> {
    pub(crate) fn parse(text: &'a str) -> Saved<'a> {
        let (mut saved, mut table) = (Saved::default(), "");
        for line in text.lines() {
            if let Some(name) = line.strip_prefix('*') {
                table = name;
            } else if let Some((chain, _)) = line.strip_prefix(':').and_then(|l| l.split_once(' ')) {
                saved.0.entry((table, chain)).or_default();
            } else if let Some((chain, rule)) = line.strip_prefix("-A ").and_then(|l| l.split_once(' ')) {
                saved.0.entry((table, chain)).or_default().push(rule);
            }
        }
        saved
    }

    pub(crate) fn rules<'s>(&'s self, table: &'s str, chain: &'s str) -> &'s [&'s str] {
        let chains: &BTreeMap<(&str, &str), Vec<&str>> = &self.0;
        chains.get(&(table, chain)).map_or(&[], Vec::as_slice)
    }

    /// Returns the names of a table's chains.
    pub(crate) fn chains(&self, table: &str) -> impl Iterator<Item = &'a str> {
        self.0.keys().filter(move |(of, _)| *of == table).map(|(_, chain)| *chain)
    }

    /// Returns whether this `iptables-save` output has `rule` in one of the chains that Xebec does not own. `rule` holds the table, the
    /// chain and the rule's text.
    pub(crate) fn has(&self, rule: [&str; 3]) -> bool {
        !self.positions(rule).is_empty()
    }

    /// Returns the indexes at which a chain has a rule.
    fn positions(&self, [table, chain, rule]: [&str; 3]) -> Vec<usize> {
        let all = self.rules(table, chain).iter().enumerate();
        all.filter(|(_, found)| found.replace('"', "") == rule).map(|(index, _)| index).collect()
    }

    /// Returns the index of the first rule in a `filter` chain that drops or rejects all remaining packets, directly or in the chain that
    /// it jumps to. The recursion ends because the kernel allows no cycles of jumps between chains.
    pub(crate) fn catch_all(&self, chain: &str) -> Option<usize> {
        self.rules("filter", chain).iter().position(|rule| match unconditional_target(rule) {
            Some("DROP" | "REJECT") => true,
            Some(other) => self.catch_all(other).is_some_and(|end| {
                !self.rules("filter", other)[..end].iter().any(|rule| target(rule) == Some("RETURN"))
            }),
            None => false,
        })
    }

    /// Returns the index of the rule in one of the host's chains of the table `nat` that no packet gets past.
    fn final_rule(&self, table: &str, chain: &str) -> Option<usize> {
        self.rules(table, chain)
            .iter()
            .position(|rule| matches!(unconditional_target(rule), Some("ACCEPT" | "RETURN" | "DNAT")))
    }

    /// Returns whether `jump`, which leads from one of the host's `nat` chains to Xebec's, comes after the owner's specific rules, before a
    /// catch-all, and nowhere else. The owner's rules thus apply first, even those appended later, as by `ufw enable`.
    pub(crate) fn is_behind_owner(&self, jump: [&str; 3]) -> bool {
        let [table, chain, _] = jump;
        let end = self.final_rule(table, chain).unwrap_or(self.rules(table, chain).len());
        matches!(self.positions(jump)[..], [position] if position + 1 == end)
    }

    /// Returns the lines for `iptables-restore` after which [`Self::is_behind_owner`] holds.
    pub(crate) fn move_behind_owner(&self, jump: [&str; 3]) -> String {
        if self.is_behind_owner(jump) {
            return String::new();
        }
        let [table, chain, rule] = jump;
        let present = self.positions(jump);
        let deletions = format!("-D {chain} {rule}\n").repeat(present.len());
        // Without a catch-all, appending is also right if another program has added rules since they were read.
        let Some(end) = self.final_rule(table, chain) else {
            return format!("{deletions}-A {chain} {rule}\n");
        };
        let preceding = end - present.iter().filter(|position| **position < end).count();
        format!("{deletions}-I {chain} {} {rule}\n", preceding + 1)
    }

    /// Returns whether one of these rules of the table `nat` can change a destination, directly or in a chain that it leads to.
    fn translates(&self, rules: &[&str]) -> bool {
        let mut targets = rules.iter().filter_map(|rule| target(rule));
        targets.any(|to| matches!(to, "DNAT" | "REDIRECT") || self.translates(self.rules("nat", to)))
    }

    /// Returns whether `jump` is present, and comes before every rule that can change a destination. It need not be the first rule, because
    /// programs such as Calico keep moving their own jumps to the top.
    pub(crate) fn is_before_dnat(&self, jump: [&str; 3]) -> bool {
        let [table, chain, _] = jump;
        self.positions(jump).first().is_some_and(|position| !self.translates(&self.rules(table, chain)[..*position]))
    }

    /// Returns the lines for `iptables-restore` after which [`Self::is_before_dnat`] holds.
    pub(crate) fn move_before_dnat(&self, jump: [&str; 3]) -> String {
        if self.is_before_dnat(jump) {
            return String::new();
        }
        let [_, chain, rule] = jump;
        let deletions = format!("-D {chain} {rule}\n").repeat(self.positions(jump).len());
        format!("{deletions}-I {chain} 1 {rule}\n")
    }

    /// Returns whether a chain consists of the `desired` rules. Only the number of rules and their `-j` targets are compared, because
    /// iptables prints the other parts differently from how they were written.
    pub(crate) fn matches(&self, table: &str, chain: &str, desired: &[String]) -> bool {
        let found = self.rules(table, chain).iter().map(|rule| target(rule));
        found.eq(desired.iter().map(|rule| target(rule)))
    }
}

/// Returns the words of a rule without its quoted texts, which may contain any word.
pub(crate) fn words(rule: &str) -> impl Iterator<Item = &str> {
    rule.split('"').step_by(2).flat_map(str::split_whitespace)
}

/// Returns the target or chain to which a rule jumps or goes.
pub(crate) fn target(rule: &str) -> Option<&str> {
    words(rule).skip_while(|word| !matches!(*word, "-j" | "-g")).nth(1)
}

/// The target of a rule that matches every packet.
fn unconditional_target(rule: &str) -> Option<&str> {
    let rest = match rule.strip_prefix("-m comment --comment ") {
        Some(quoted) if quoted.starts_with('"') => quoted[1..].split_once("\" ")?.1,
        Some(word) => word.split_once(' ')?.1,
        None => rule,
    };
    rest.strip_prefix("-j ")?.split(' ').next()
}

/// Inserts a rule at the top of a chain that Xebec does not own, unless the chain has it already.
pub(crate) async fn ensure(family: IpFamily, rule: [&str; 3]) -> Result<(), NetworkError> {
    if has(family, rule).await? {
        return Ok(());
    }
    checked(change(family, "-I", rule).await?).map(drop)
}

/// Removes a rule from a chain that Xebec does not own, if it is there.
pub(crate) async fn remove(family: IpFamily, rule: [&str; 3]) -> Result<(), NetworkError> {
    if has(family, rule).await? {
        checked(change(family, "-D", rule).await?)?;
    }
    Ok(())
}
