//! Generates the tables of docs/kubernetes-versions.md in a test, which fails if the page differs from them. With `UPDATE_EXPECT=1`, the
//! test rewrites the page.

use crate::{Gate, KubernetesVersion, Verdict};

const MARKER: &str = "<!-- Generated from lib/features: UPDATE_EXPECT=1 cargo test -p features -->\n";

fn cell(gate: Gate, version: KubernetesVersion) -> &'static str {
    match (gate.default_in(version), gate.is_switchable(version)) {
        (true, true) => "on, switchable",
        (true, false) => "on",
        (false, true) => "off, switchable",
        (false, false) => "off",
    }
}

#[test]
fn feature_gate_tables_in_the_manual_match_those_generated_from_the_code() {
    let file = expect_test::expect_file!["../../../docs/kubernetes-versions.md"];
    let mut page = file.data().split_inclusive(MARKER).next().unwrap().to_owned();
    let versions = KubernetesVersion::SUPPORTED;
    let header = versions.map(|version| version.to_string()).join(" | ");
    page += "\n### Gates that differ between versions, or can be switched\n\n";
    page += &format!("| Gate | {header} |\n|---|{}\n", "---|".repeat(versions.len()));
    let (mut lacking, mut internal) = (Vec::new(), Vec::new());
    for gate in Gate::ALL.iter().copied() {
        let cells = versions.map(|version| cell(gate, version));
        let name = format!("`{}`", gate.name());
        match gate.verdict() {
            Verdict::Internal => internal.push(name),
            Verdict::Lacks if cells.contains(&"on") => lacking.push(name),
            Verdict::Lacks => {}
            _ if cells.iter().all(|cell| *cell == "on") => {}
            _ => page += &format!("| {name} | {} |\n", cells.join(" | ")),
        }
    }
    for (title, names) in [
        ("Gates that are on upstream, and whose features Xebec lacks", lacking),
        ("Gates of upstream's internals, which have no effect", internal),
    ] {
        let lines = Vec::from_iter(names.chunks(3).map(|line| line.join(", ")));
        page += &format!("\n### {title}\n\n{}\n", lines.join(",\n"));
    }
    file.assert_eq(&page);
}
