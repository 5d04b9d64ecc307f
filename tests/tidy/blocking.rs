//! A rule against blocking file calls in the node agent's async functions. It reads the text, so it misses calls in the functions that
//! they call.

use crate::{files, report};

/// The crates that work on the paths of pods and volumes.
const FOLDERS: [&str; 4] = ["node/pods/", "node/resources/", "node/server/", "node/volumes/"];
const FILE_CALLS: [&str; 8] = [
    "std::fs::",
    ".exists()",
    ".try_exists()",
    ".is_dir()",
    ".is_file()",
    ".canonicalize()",
    "DiskSpace::of",
    "fs_usage(",
];
/// The files whose async functions touch only the agent's own directories, on which no pod mounts anything.
const OWN_DIRECTORIES: &[&str] = &[
    "node/pods/src/dispatch/stored_source.rs",
    "node/pods/src/static_pods.rs",
    "node/resources/src/cpu_reconcile.rs",
    "node/resources/src/devices/plugins/registry.rs",
];

fn indentation(line: &str) -> usize {
    line.len() - line.trim_start().len()
}

/// Returns the numbers of the lines that make a file call in an async function, and outside a closure that is moved to another thread.
fn blocking_lines<'a>(lines: impl Iterator<Item = (usize, &'a str)>) -> Vec<usize> {
    let mut function = None;
    let mut closure = None;
    let mut found = Vec::new();
    for (number, line) in lines {
        let code = line.trim_start();
        if code.starts_with("//") {
            continue;
        }
        if code.starts_with('}') {
            function.take_if(|begun| *begun >= indentation(line));
            closure.take_if(|begun| *begun >= indentation(line));
        }
        if code.contains("async fn ") && !code.ends_with(';') {
            function = Some(indentation(line));
        } else if code.contains("move ||") {
            if code.ends_with('{') {
                closure.get_or_insert(indentation(line));
            }
        } else if function.is_some() && closure.is_none() && FILE_CALLS.iter().any(|call| code.contains(call)) {
            found.push(number);
        }
    }
    found
}

#[test]
fn async_functions_of_the_node_agent_make_no_blocking_file_calls() {
    let mut findings = Vec::new();
    for file in files(&[".rs"]) {
        let is_checked =
            FOLDERS.iter().any(|folder| file.path.starts_with(folder)) && !file.path.contains("/simulation");
        if is_checked && !OWN_DIRECTORIES.contains(&file.path.as_str()) {
            let lines = blocking_lines(file.product_lines()).into_iter();
            findings.extend(lines.map(|number| format!("{}:{number}: use node_core::path_calls", file.path)));
        }
    }
    report(findings);
}

#[test]
fn file_calls_are_found_only_in_async_functions_and_outside_moved_closures() {
    let text = "async fn a() {\n    run(move || {\n        p.exists()\n    });\n    p.exists()\n}\nfn b() {\n    p.exists()\n}";
    assert_eq!(blocking_lines((1..).zip(text.lines())), [5]);
}
