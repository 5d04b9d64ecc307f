//! Checks that code and docs use the terms that a Kubernetes engineer would search for, by rejecting a list of banned words.

use crate::{files, report};

/// The words that are banned from names, comments, messages and docs, each with what to write instead.
const WORDS: &[(&[&str], &str)] = &[
    (&["anew"], "again"),
    (&["mend", "mends", "mended"], "fix"),
    (&["patience"], "timeout"),
    (&["sign of life", "signs of life"], "heartbeat or lease"),
    (&["rights"], "permissions"),
    (&["picture", "pictures"], "snapshot"),
    (&["refusal", "refusals"], "rejection"),
    (&["vouch", "vouches", "vouched"], "verify"),
    (&["judge", "judges", "judged"], "verify, evaluate or assert"),
    (&["figure", "figures"], "metrics or results"),
    (&["take up", "takes up", "taken up"], "sync or process"),
    (&["take back", "takes back", "taken back"], "unpublish, undo or roll back"),
    (&["lie", "lies"], "is stored"),
    (&["abilities"], "features"),
    (&["remark", "remarks"], "warning or comment"),
];

/// Returns `line` in lower case with one space around each word, including the words within `snake_case` and `CamelCase` names.
fn spaced(line: &str) -> String {
    let mut words = String::from(" ");
    let mut previous = ' ';
    for c in line.chars().chain([' ']) {
        let ends_word = !c.is_alphabetic() || c.is_uppercase() && previous.is_lowercase();
        if ends_word && !words.ends_with(' ') {
            words.push(' ');
        }
        if c.is_alphabetic() {
            words.push(c.to_ascii_lowercase());
        }
        previous = c;
    }
    words
}

#[test]
fn code_and_docs_use_no_banned_words() {
    let all = WORDS.iter().flat_map(|(words, instead)| words.iter().map(move |word| (format!(" {word} "), instead)));
    let all: Vec<_> = all.collect();
    let mut findings = Vec::new();
    for file in files(&[".rs", ".md", ".sh", ".toml"]) {
        for (number, line) in file.lines().filter(|_| file.path != file!()) {
            let line = spaced(line);
            for (word, instead) in all.iter().filter(|(word, _)| line.contains(word)) {
                findings.push(format!("{}:{number}:{word}-> {instead}", file.path));
            }
        }
    }
    report(findings);
}
