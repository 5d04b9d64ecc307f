//! Checks that the pages, headings and source files that the docs point to exist, and that the architecture document names every crate.

use std::path::Path;

use crate::{File, files, report, root};

/// The anchors that GitHub gives the page's headings.
fn anchors(text: &str) -> Vec<String> {
    let headings = text.lines().filter(|line| line.starts_with('#'));
    let anchors = headings.map(|line| {
        let title = line.trim_start_matches(['#', ' ']).to_lowercase().replace(' ', "-");
        title.replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "")
    });
    anchors.collect()
}

fn leads_somewhere(page: &File, link: &str) -> bool {
    let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = match path {
        "" => root().join(&page.path),
        _ => root().join(Path::new(&page.path).with_file_name(path)),
    };
    match anchor {
        "" => target.exists(),
        _ => std::fs::read_to_string(target).is_ok_and(|text| anchors(&text).iter().any(|one| one == anchor)),
    }
}

#[test]
fn every_link_in_the_docs_resolves() {
    let mut findings = Vec::new();
    for page in files(&[".md"]) {
        let links = page.text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        let broken = links.filter(|link| !link.contains("://") && !leads_somewhere(&page, link));
        findings.extend(broken.map(|link| format!("{}: broken link {link}", page.path)));
    }
    report(findings);
}

#[test]
fn source_files_that_the_docs_name_exist() {
    let sources = files(&[".rs"]);
    let exists = |name: &str| sources.iter().any(|file| format!("/{}", file.path).ends_with(&format!("/{name}")));
    let mut findings = Vec::new();
    for page in files(&[".md"]) {
        for (number, line) in page.lines() {
            let names = line.split('`').skip(1).step_by(2);
            let missing = names.filter(|name| name.ends_with(".rs") && !name.contains([' ', '*']) && !exists(name));
            findings.extend(missing.map(|name| format!("{}:{number}: there is no {name}", page.path)));
        }
    }
    report(findings);
}

/// A test quotes each guarantee that it checks, so the manual cannot change one unnoticed.
#[test]
fn guarantees_that_tests_quote_are_in_the_manual() {
    let page = std::fs::read_to_string(root().join("docs/datastore/self-repair.md")).expect("the page");
    let page = page.replace('\n', " ");
    let mut findings = Vec::new();
    for file in files(&[".rs"]) {
        for (number, line) in file.lines() {
            let quote = line.trim().strip_prefix("/// self-repair.md: ").unwrap_or_default().trim_matches(['"', '.']);
            let missing = quote.split(" … ").filter(|words| !page.contains(words));
            findings.extend(missing.map(|words| format!("{}:{number}: the manual does not say {words:?}", file.path)));
        }
    }
    report(findings);
}

#[test]
fn architecture_document_names_every_product_crate() {
    let map = std::fs::read_to_string(root().join("ARCHITECTURE.md")).expect("ARCHITECTURE.md");
    let manifests = files(&["Cargo.toml"]).into_iter();
    let folders = manifests.map(|file| file.path.replace("Cargo.toml", ""));
    let product =
        folders.filter(|folder| ["control-plane/", "node/", "lib/"].iter().any(|part| folder.starts_with(part)));
    let missing = product.filter(|folder| !map.contains(&format!("`{folder}`")));
    report(missing.map(|folder| format!("ARCHITECTURE.md lacks `{folder}`")));
}
