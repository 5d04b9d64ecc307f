//! The expected responses of `xebec store` for the cases in which it is known to differ from etcd. Each case has a file in `responses/`, so
//! that such a case still fails if the response changes.
//!
//! `UPDATE_EXPECT=1` rewrites the files, and the diff then shows what changed.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Context, Result};
use tests::repository;

use super::session;

/// The recorded responses that `xebec store` must give in one test of the comparison with etcd.
pub struct ExpectedResponses {
    folder: PathBuf,
    /// The files of expected responses that no case has been compared with yet.
    left: BTreeSet<String>,
    update: bool,
}

impl ExpectedResponses {
    /// Loads the recorded responses that `xebec store` must give in one of the comparisons with etcd. `asked` names the comparison: `alone`
    /// for a single member, `followers` for requests to followers, or `members` for membership changes.
    pub fn of(asked: &str) -> Result<Self> {
        let folder = repository().join("tests/tests/system/store/etcd_compare/responses");
        let folder = folder.join(asked);
        let mut left = BTreeSet::new();
        if folder.is_dir() {
            for entry in std::fs::read_dir(&folder)? {
                left.insert(entry?.file_name().to_string_lossy().into_owned());
            }
        }
        Ok(Self { folder, left, update: std::env::var_os("UPDATE_EXPECT").is_some() })
    }

    /// Compares `trace`, the responses of `xebec store` in the test case `case`, with the file of expected responses for that case. It is
    /// used for the cases in which the store is known to differ from etcd. Returns a description of the mismatch, or `None` if they match.
    pub fn check(&mut self, case: &str, trace: &[String]) -> Result<Option<String>> {
        let name = format!("{}.txt", case.replace("::", "."));
        self.left.remove(&name);
        let file = self.folder.join(&name);
        let answered = trace.join("\n") + "\n";
        if self.update {
            std::fs::create_dir_all(&self.folder)?;
            std::fs::write(&file, answered).with_context(|| file.display().to_string())?;
            return Ok(None);
        }
        let Ok(expected) = std::fs::read_to_string(&file) else {
            return Ok(Some(format!(
                "{case} is a listed difference without an expected answer: run with UPDATE_EXPECT=1"
            )));
        };
        if answered == expected {
            return Ok(None);
        }
        let expected: Vec<String> = expected.lines().map(str::to_owned).collect();
        Ok(Some(format!(
            "{case} is answered other than {} says:\n{}",
            file.display(),
            session::first_difference(trace, &expected)
        )))
    }

    /// Returns an error message for each file of expected responses whose test case is not listed as a known difference from etcd.
    pub fn unknown(self) -> impl Iterator<Item = String> {
        self.left.into_iter().map(move |name| {
            let file = self.folder.join(name);
            format!("{} is of no listed difference: remove it", file.display())
        })
    }
}

#[test]
fn etcd_comparison_detects_a_store_response_that_differs_from_the_recorded_one() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let write = |name: &str, text: &str| std::fs::write(folder.path().join(name), text);
    write("a.case.txt", "put: one\n")?;
    write("b.case.txt", "put: one\n")?;
    let mut responses = ExpectedResponses {
        folder: folder.path().to_owned(),
        left: BTreeSet::from(["a.case.txt".to_owned(), "b.case.txt".to_owned()]),
        update: false,
    };
    let mut check = |case: &str, line: &str| responses.check(case, &[line.to_owned()]);
    assert_eq!(check("a::case", "put: one")?, None);
    let other = check("a::case", "put: two")?.unwrap_or_default();
    assert!(other.contains("put: two"), "{other}");
    let new = check("c::case", "put: one")?.unwrap_or_default();
    assert!(new.contains("without an expected answer"), "{new}");
    let left: Vec<String> = responses.unknown().collect();
    assert!(left.len() == 1 && left[0].contains("b.case"), "{left:?}");
    Ok(())
}
