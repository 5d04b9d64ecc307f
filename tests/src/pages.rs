//! Extracts the commands from the `sh` code blocks of the manual's pages, for tests that run these commands.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use testbed::repository;

/// The manual's procedures whose commands need Xebec installed as a service, each as a page and a heading. `long/install/procedures.rs`
/// runs them.
const PROCEDURES: [(&str, &str); 8] = [
    ("docs/backups.md", "Take a snapshot now"),
    ("docs/backups.md", "Restore"),
    ("docs/backups.md", "Undo a restore"),
    ("docs/backups.md", "On another machine"),
    ("docs/disaster-recovery.md", "When a master is lost"),
    ("docs/disaster-recovery.md", "When the majority is lost"),
    ("docs/disaster-recovery.md", "Rejoin a master"),
    ("docs/operations.md", "Make new CAs"),
];

/// The sections of the manual whose commands need an installed witness, each as its page and heading. `long/install/witness.rs` runs these
/// commands.
const WITNESS: [(&str, &str); 2] = [("docs/ha.md", "Add a witness"), ("docs/ha.md", "Remove or replace the witness")];

/// Returns the `sh` blocks of a page of the manual, each with the heading that it is under.
fn blocks(page: &str) -> Result<Vec<(String, Vec<String>)>> {
    let text = std::fs::read_to_string(repository().join(page))?;
    let (mut heading, mut found, mut inside) = (String::new(), Vec::new(), false);
    for line in text.lines() {
        match line {
            "```sh" => {
                inside = true;
                found.push((heading.clone(), Vec::new()));
            }
            "```" => inside = false,
            _ if inside => {
                let (_, block) = found.last_mut().context("pushed above")?;
                block.push(line.to_owned());
            }
            _ if line.starts_with('#') => heading = line.trim_start_matches(['#', ' ']).to_owned(),
            _ => {}
        }
    }
    Ok(found)
}

/// Returns a command line without its trailing comment.
pub fn bare(line: &str) -> String {
    line.split(" # ").next().unwrap_or(line).trim().to_owned()
}

/// Returns the commands of the `sh` block with index `number` under a heading of a page.
pub fn block(page: &str, heading: &str, number: usize) -> Result<Vec<String>> {
    let all = blocks(page)?;
    let mut under = all.into_iter().filter(|(found, _)| found == heading);
    let block = under.nth(number).map(|(_, block)| block);
    block.with_context(|| format!("{page} has no block {number} under {heading:?}"))
}

/// Fails unless every shell command on the manual's `pages` is in `run`, the set of commands that tests have run. Whoever adds a command to
/// the manual must therefore test it. Two kinds of sections are skipped here: those that need an installed service are checked by
/// [`no_procedure_left_out`], and those about the witness by [`no_witness_command_left_out`].
pub fn nothing_left_out(pages: &[&str], run: &BTreeSet<String>) -> Result<()> {
    for &page in pages {
        let is_meant = |heading: &str| {
            let mut elsewhere = PROCEDURES.into_iter().chain(WITNESS);
            !elsewhere.any(|(other, section)| other == page && section == heading)
        };
        all_run(page, is_meant, run)?;
    }
    Ok(())
}

/// Fails unless `run`, the set of commands that the tests have run, includes every command in the manual's procedures that need Xebec
/// installed as a service.
pub fn no_procedure_left_out(run: &BTreeSet<String>) -> Result<()> {
    let mut procedures = PROCEDURES.into_iter();
    procedures.try_for_each(|(page, wanted)| all_run(page, |heading| heading == wanted, run))
}

/// Fails unless a test has run every command in the manual that needs an installed witness.
pub fn no_witness_command_left_out(run: &BTreeSet<String>) -> Result<()> {
    let mut sections = WITNESS.into_iter();
    sections.try_for_each(|(page, wanted)| all_run(page, |heading| heading == wanted, run))
}

fn all_run(page: &str, is_meant: impl Fn(&str) -> bool, run: &BTreeSet<String>) -> Result<()> {
    for (heading, lines) in blocks(page)? {
        for line in lines.iter().filter(|_| is_meant(&heading)) {
            let command = bare(line);
            ensure!(command.is_empty() || run.contains(&command), "{page}, {heading}: no test runs {command:?}");
        }
    }
    Ok(())
}
