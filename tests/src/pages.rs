//! The commands in the `sh` blocks of the manual's pages, for tests that follow them.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};

use crate::cluster::repository;

/// The blocks of a page, by the heading that they stand under.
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

/// A command without what is said about it.
pub fn bare(line: &str) -> String {
    line.split(" # ").next().unwrap_or(line).trim().to_owned()
}

/// The block of that number under a heading.
pub fn block(page: &str, heading: &str, number: usize) -> Result<Vec<String>> {
    let all = blocks(page)?;
    let mut under = all.into_iter().filter(|(found, _)| found == heading);
    let block = under.nth(number).map(|(_, block)| block);
    block.with_context(|| format!("{page} has no block {number} under {heading:?}"))
}

/// Whoever writes a command on one of the pages makes a test run it.
pub fn nothing_left_out(pages: &[&str], run: &BTreeSet<String>) -> Result<()> {
    for page in pages {
        for (heading, lines) in blocks(page)? {
            for line in lines {
                let command = bare(&line);
                ensure!(
                    command.is_empty() || run.contains(&command),
                    "{page}, {heading}: no test runs {command:?}"
                );
            }
        }
    }
    Ok(())
}
