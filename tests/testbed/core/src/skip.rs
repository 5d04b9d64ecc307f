//! Lets a test report that it was skipped because a prerequisite is missing, so that no skipped test passes silently. Also locates test
//! data that is stored outside the repository.
//!
//! Skipped tests are recorded in the file that `XEBEC_SKIPPED` names. `scripts/test.sh` sets that variable, and prints the file after the
//! last test.

use std::fmt::Display;
use std::fs::File;
use std::io::Write;
use std::path::PathBuf;

const OUTSIDE_DATA: &str = "XEBEC_TEST_DATA";

/// Records that the test, or a part of it, is skipped, because the kernel lacks a feature or the process lacks a permission.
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

/// Returns the skip reason for a missing program that the project's setup installs. `make test-all` fails if a test is skipped for this reason.
pub fn missing_tool(name: impl Display) -> String {
    format!("missing tool: {name}")
}

/// Returns the folder with upstream's golden test objects of Kubernetes 1.`minor`. As with [`outside_data`], if the folder does not exist,
/// it returns `None` and the test counts as skipped.
pub fn golden_objects(minor: u32) -> Option<PathBuf> {
    // The version of the recorded documents has its files directly below `kubernetes`.
    const RECORDED_MINOR: u32 = 36;
    match minor {
        RECORDED_MINOR => outside_data("kubernetes/wire"),
        _ => outside_data(&format!("kubernetes/releases/1.{minor}/wire")),
    }
}

/// Returns the path of a file or folder of the external test data. If it does not exist, the test counts as skipped.
pub fn outside_data(path: &str) -> Option<PathBuf> {
    let found = std::env::var_os(OUTSIDE_DATA).map(|folder| PathBuf::from(folder).join(path));
    let found = found.filter(|found| found.exists());
    if found.is_none() {
        because(format_args!("no {path} in ${OUTSIDE_DATA}"));
    }
    found
}
