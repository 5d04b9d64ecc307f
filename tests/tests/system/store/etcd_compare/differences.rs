//! Reads the known differences between etcd and `xebec store` from `docs/datastore/etcd-differences.md`. Each is a table row that begins
//! with the name of a test case.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use tests::repository;

/// The suffix that follows an etcd version in the list of known differences if the difference applies to a cluster of three members.
pub const OF_THREE: &str = " of three";

/// The known differences from etcd that the documentation lists, as pairs of a test case's name and an etcd version. Each pair must be
/// listed only once, and must occur in the tests.
pub struct Differences {
    listed: BTreeSet<(String, String)>,
}

impl Differences {
    pub fn read() -> Result<Self> {
        let path = repository().join("docs/datastore/etcd-differences.md");
        let text = std::fs::read_to_string(&path).with_context(|| path.display().to_string())?;
        Self::parse(&text)
    }

    /// Parses the documented differences between etcd and `xebec store` from Markdown table rows such as `` | `range::limit` | 3.4, 3.5 |
    /// reason | ``.
    fn parse(text: &str) -> Result<Self> {
        let mut listed = BTreeSet::new();
        for row in text.lines().filter(|line| line.starts_with("| `")) {
            let cells: Vec<&str> = row.trim_matches('|').split('|').map(str::trim).collect();
            ensure!(cells.len() == 3, "not a case, versions and a reason: {row}");
            ensure!(!cells[2].is_empty(), "no reason: {row}");
            for version in cells[1].split(", ") {
                let case = cells[0].trim_matches('`').to_owned();
                let new = listed.insert((case, version.to_owned()));
                ensure!(new, "listed twice: {row}");
            }
        }
        Ok(Self { listed })
    }

    /// Returns whether the list of expected differences between etcd and `xebec store` has an entry for this test case and etcd version,
    /// and removes that entry.
    pub fn take(&mut self, case: &str, version: &str) -> bool {
        self.listed.remove(&(case.to_owned(), version.to_owned()))
    }

    /// Returns a failure message for each documented difference from etcd that names an unknown test case or etcd version. If `of_three` is
    /// true, it checks the differences that are listed for a three-member cluster, and otherwise those for a single member.
    pub fn unknown(self, of_three: bool) -> impl Iterator<Item = String> {
        let asked = move |(_, version): &(String, String)| version.ends_with(OF_THREE) == of_three;
        self.listed
            .into_iter()
            .filter(asked)
            .map(|(case, version)| format!("a difference of an unknown case or version is listed: {case} {version}"))
    }
}
