//! The project's rules that no compiler checks. It reads the repository as text, or runs a script on stand-ins. It has no dependencies,
//! so it runs in seconds.

mod blocking;
mod clones;
mod code;
mod containerd;
mod dependencies;
mod docs;
mod gate;
mod release;
mod repository;
mod words;

use std::path::{Path, PathBuf};

/// A text file of the repository.
struct File {
    /// The file's path, relative to the root of the repository.
    path: String,
    text: String,
}

impl File {
    /// Returns the file's lines with their numbers, starting at 1.
    fn lines(&self) -> impl Iterator<Item = (usize, &str)> {
        (1..).zip(self.text.lines())
    }

    /// Returns the file's numbered lines before its test module. A file that holds only tests has none.
    fn product_lines(&self) -> impl Iterator<Item = (usize, &str)> {
        let mut parts = self.path.split(['/', '_', '.', '-']);
        let is_product = !parts.any(|part| ["tests", "testing", "examples"].contains(&part));
        self.lines().take_while(move |(_, line)| is_product && *line != "mod tests {")
    }
}

fn root() -> PathBuf {
    // Not `env!`: the program may have been compiled in another clone.
    let folder = std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo or nextest runs this");
    Path::new(&folder).join("../..")
}

/// Every file whose name ends with one of `endings`.
fn files(endings: &[&str]) -> Vec<File> {
    let mut files = Vec::new();
    let mut folders = vec![String::new()];
    while let Some(folder) = folders.pop() {
        let entries = std::fs::read_dir(root().join(&folder));
        for entry in entries.expect("a folder of the repository").flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let path = format!("{folder}{name}");
            if entry.path().is_dir() {
                if ![".git", "target", "dist"].contains(&name.as_str()) {
                    folders.push(path + "/");
                }
            } else if endings.iter().any(|ending| name.ends_with(ending)) {
                let text = std::fs::read_to_string(entry.path()).expect("sources are UTF-8");
                files.push(File { path, text });
            }
        }
    }
    assert!(files.len() > 10, "the repository was not found");
    files
}

fn identifiers(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty())
}

fn report(findings: impl IntoIterator<Item = String>) {
    let mut findings: Vec<_> = findings.into_iter().collect();
    findings.sort();
    assert!(findings.is_empty(), "\n{}\n", findings.join("\n"));
}
