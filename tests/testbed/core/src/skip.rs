//! How a test says that it lacks something, so that none passes in silence; and where it finds data from outside the repository.
//!
//! `scripts/test.sh` names a file in `XEBEC_SKIPPED`, and prints it after the last test.

use std::fmt::Display;
use std::fs::File;
use std::io::Write;
use std::path::PathBuf;

const OUTSIDE_DATA: &str = "XEBEC_TEST_DATA";

/// The test, or a part of it, cannot run here: the kernel lacks a feature, or the process a permission.
pub fn because(why: impl Display) {
    let test = std::thread::current();
    let program = std::env::var("NEXTEST_BINARY_ID").unwrap_or_default();
    let line = format!("{program} {}: {why}\n", test.name().unwrap_or("a test"));
    eprint!("skipped: {line}");
    if let Some(list) = std::env::var_os("XEBEC_SKIPPED") {
        let list = File::options().create(true).append(true).open(list);
        let written = list.and_then(|mut list| list.write_all(line.as_bytes()));
        written.expect("the list of skipped tests can be written");
    }
}

/// The reason to give when a program is missing that the project's setup installs. `make test` fails for it.
pub fn missing_tool(name: impl Display) -> String {
    format!("missing tool: {name}")
}

/// A file or folder of the outside data. If it is not there, the test counts as skipped.
pub fn outside_data(path: &str) -> Option<PathBuf> {
    let found = std::env::var_os(OUTSIDE_DATA).map(|folder| PathBuf::from(folder).join(path));
    let found = found.filter(|found| found.exists());
    if found.is_none() {
        because(format_args!("no {path} in ${OUTSIDE_DATA}"));
    }
    found
}
