//! Rules for the shape of source files, for typed errors, and against functions that nobody calls.

use std::collections::HashMap;

use crate::{files, identifiers, report};

/// The maximum number of lines in a file. Most files are much shorter.
const MAX_LINES: usize = 600;

/// The path prefixes of the source files that may use `String` as an error type, because their error messages are copied from upstream and
/// sent to clients unchanged.
const UPSTREAM_TEXTS: &[&str] = &[
    "control-plane/admission/src/interfaces.rs",
    "control-plane/admission/src/plugins/",
    "control-plane/api-server/src/loopback/equivalents.rs",
    "control-plane/api-server/src/registry/conversion/webhook.rs",
    "control-plane/api-server/src/registry/manager_versions.rs",
    "control-plane/api-server/src/registry/types",
    "control-plane/cel/src/functions/",
    "control-plane/cel/src/regexp/translate.rs",
    "control-plane/cel/src/value/json.rs",
    "control-plane/controllers/src/autoscaling",
    "control-plane/controllers/src/certificates/request.rs",
    "control-plane/machinery/src/apply",
    "control-plane/machinery/src/kind.rs",
    "control-plane/machinery/src/schema/json/syntax.rs",
    "control-plane/scheduler/src/plugins/volume_",
    "control-plane/scheduler/src/storage/",
    "control-plane/structural/src/field_path.rs",
    "control-plane/structural/src/review.rs",
    "control-plane/structural/src/scale.rs",
    "control-plane/structural/src/schema/expression.rs",
    "control-plane/structural/src/validation/expressions.rs",
    "control-plane/validation/src/",
];

/// The public functions of the product that only tests and examples call.
const CALLED_BY_TESTS: &[&str] = &["add_tunnel", "ca_der", "create_subresource", "object_count"];

#[test]
fn no_source_file_exceeds_the_line_limit() {
    report(files(&[".rs"]).into_iter().filter_map(|file| {
        let lines = file.text.lines().count();
        (lines > MAX_LINES).then(|| format!("{}: {lines} lines, at most {MAX_LINES}", file.path))
    }));
}

#[test]
fn every_source_file_begins_with_a_module_comment() {
    let all = files(&[".rs"]).into_iter();
    let silent = all.filter(|file| !file.text.starts_with("//!"));
    report(silent.map(|file| format!("{}: does not begin with //! lines", file.path)));
}

#[test]
fn no_module_is_in_a_mod_rs_file() {
    let all = files(&[".rs"]).into_iter();
    let old = all.filter(|file| file.path.ends_with("/mod.rs"));
    report(old.map(|file| format!("{}: write foo.rs beside foo/", file.path)));
}

#[test]
fn source_code_branches_on_booleans_with_if_and_never_with_match() {
    let mut findings = Vec::new();
    for file in files(&[".rs"]) {
        for (number, line) in file.lines() {
            let line = line.trim_start();
            if line.starts_with("true =>") || line.starts_with("false =>") {
                findings.push(format!("{}:{number}: write if, not match", file.path));
            }
        }
    }
    report(findings);
}

/// Checks that all whole-system tests are in one program. Each additional program would be linked separately, and would run outside the
/// sandbox of `.config/nextest.toml`.
#[test]
fn all_system_tests_are_modules_of_one_test_binary() {
    let all = files(&[".rs"]).into_iter();
    let apart =
        all.filter(|file| file.path.starts_with("tests/tests/") && !file.path.starts_with("tests/tests/system/"));
    report(apart.map(|file| format!("{}: make it a module of tests/tests/system", file.path)));
}

#[test]
fn product_code_uses_typed_errors_instead_of_strings() {
    let mut findings = Vec::new();
    for file in files(&[".rs"]) {
        if UPSTREAM_TEXTS.iter().any(|path| file.path.starts_with(path)) {
            continue;
        }
        for (number, line) in file.product_lines() {
            if error_types(line).any(|error| error == "String") {
                findings.push(format!("{}:{number}: use an error type", file.path));
            }
        }
    }
    report(findings);
}

/// Returns the error type of each `Result<_, _>` in the line.
fn error_types(line: &str) -> impl Iterator<Item = &str> {
    line.match_indices("Result<").filter_map(|(at, found)| {
        let arguments = &line[at + found.len()..];
        let (mut depth, mut comma) = (0, None);
        for (at, c) in arguments.char_indices() {
            match c {
                '<' | '(' | '[' => depth += 1,
                '>' if depth == 0 => return Some(arguments[comma? + 1..at].trim()),
                '>' | ')' | ']' => depth -= 1,
                ',' if depth == 0 => comma = Some(at),
                _ => {}
            }
        }
        None
    })
}

/// Counts how often each identifier occurs in the lines that are not comments.
fn count_identifiers<'a>(lines: impl Iterator<Item = (usize, &'a str)>) -> HashMap<&'a str, usize> {
    let code = lines.filter(|(_, line)| !line.trim_start().starts_with("//"));
    let mut counts = HashMap::new();
    for name in code.flat_map(|(_, line)| identifiers(line)) {
        *counts.entry(name).or_default() += 1;
    }
    counts
}

/// Checks that every public function has a caller, because the compiler reports only unused functions that are private to their crate. For
/// a function in production code, a caller in test code does not count.
#[test]
fn public_functions_have_a_caller() {
    let sources = files(&[".rs"]);
    let anywhere = count_identifiers(sources.iter().flat_map(|file| file.lines()));
    let in_product = count_identifiers(sources.iter().flat_map(|file| file.product_lines()));
    // The store's public API is released, and third-party code calls the stand-ins.
    let ours =
        sources.iter().filter(|file| !file.path.starts_with("raft-store/src") && !file.path.contains("/third-party/"));
    let mut findings = Vec::new();
    for file in ours {
        let product_lines = if file.path.ends_with("/testbed.rs") { 0 } else { file.product_lines().count() };
        for (number, line) in file.lines() {
            let has_no_caller = |name: &&str| {
                let is_product = number <= product_lines && !CALLED_BY_TESTS.contains(name);
                let counts = if is_product { &in_product } else { &anywhere };
                counts.get(*name) == Some(&1)
            };
            let mut words = identifiers(line).filter(|word| !["async", "const"].contains(word));
            if (words.next(), words.next()) == (Some("pub"), Some("fn"))
                && let Some(name) = words.next().filter(has_no_caller)
            {
                findings.push(format!("{}:{number}: {name} lacks a caller", file.path));
            }
        }
    }
    report(findings);
}

/// Checks that only the crate `features` holds the number of a Kubernetes version, so that a new version needs no search through all
/// crates. Comments and tests may name a version.
#[test]
fn kubernetes_version_numbers_are_hard_coded_only_in_the_features_crate() {
    const EXEMPT: [&str; 5] = ["lib/features/", "raft-store/", "chaos/", "/model_test", "/k3s/frequent.rs"];
    let names_a_version = |line: &str| {
        let parts = line.split(|c: char| !c.is_ascii_digit() && c != '.');
        parts.map(|part| part.trim_end_matches('.')).any(|part| {
            let minor = part.strip_prefix("1.").map(|rest| rest.trim_end_matches(".0"));
            minor.is_some_and(|minor| minor.len() == 2 && ("36".."50").contains(&minor))
        })
    };
    let mut findings = Vec::new();
    for file in files(&[".rs"]) {
        let is_exempt = EXEMPT.iter().any(|part| file.path.contains(part));
        for (number, line) in file.product_lines().filter(|_| !is_exempt) {
            if !line.trim_start().starts_with("//") && names_a_version(line) {
                findings.push(format!("{}:{number}: ask the crate features", file.path));
            }
        }
    }
    report(findings);
}
