//! Fails a test in which Xebec has printed Rust's `Debug` output, in its log or in a command's error messages.
//!
//! If `XEBEC_DEBUG_TEXT` names a file, such lines are appended to it and no test fails.

use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

const LIST: &str = "XEBEC_DEBUG_TEXT";
/// The patterns that reveal Rust's debug text. Each occurs only in the debug output of a type, and never in a sentence, a manifest or the
/// messages of a Go program.
const PATTERNS: [&str; 12] = [
    "ApiError: ",
    "ServiceError: ",
    "HyperError: ",
    "Status { ",
    "Os { code: ",
    "Custom { kind: ",
    "Error { kind: ",
    "hyper::Error(",
    "transport::Error(",
    "MetadataMap { ",
    "DnsName(\"",
    ": Some(",
];
/// The markers of log lines that are not checked, because they are meant for developers or worded by the Raft library.
const EXEMPT: [&str; 5] = [" DEBUG ", " TRACE ", "\"DEBUG\"", "\"TRACE\"", "openraft"];

static IS_ALLOWED: AtomicBool = AtomicBool::new(false);

/// Disables the check that Xebec's output contains no Rust `Debug` text. This affects only the current test, which has its own process.
/// Tests that run earlier releases need this, because those releases print such text and the current version passes it on.
pub(crate) fn allow() {
    IS_ALLOWED.store(true, Ordering::Relaxed);
}

/// Fails the test if a process's log contains Rust `Debug` output. Logs of programs other than Xebec are not checked.
pub(crate) fn check_log(log: &Path) {
    let text = std::fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    if text.contains("starting xebec") {
        check(&text);
    }
}

/// If `command` ran Xebec, checks that its two output streams contain no text from Rust's `Debug` formatting.
pub(crate) fn check_output(command: &Command, outputs: [&str; 2]) {
    let mut words = command.get_args().chain([command.get_program()]);
    if words.any(|word| Path::new(word).ends_with("xebec")) {
        outputs.into_iter().for_each(check);
    }
}

fn check(text: &str) {
    let has = |line: &str, parts: &[&str]| parts.iter().any(|part| line.contains(part));
    let found = text.lines().filter(|line| has(line, &PATTERNS) && !has(line, &EXEMPT));
    let found = String::from_iter(found.flat_map(|line| [line, "\n"]));
    if found.is_empty() || IS_ALLOWED.load(Ordering::Relaxed) || std::thread::panicking() {
        return;
    }
    let Some(list) = std::env::var_os(LIST) else {
        panic!("xebec has shown debug text:\n{found}");
    };
    let list = std::fs::File::options().create(true).append(true).open(list);
    let written = list.and_then(|mut list| list.write_all(found.as_bytes()));
    written.expect("the list of debug texts can be written");
}
