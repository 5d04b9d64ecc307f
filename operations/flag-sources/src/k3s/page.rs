//! Writes the tables of docs/k3s.md, and fails when the page differs. `UPDATE_EXPECT=1` rewrites it.

use super::table::{ANY_COMPONENT, COMMANDS, Effect, FLAGS, Row};

const MARKER: &str = "<!-- Generated from operations/flag-sources/src/k3s/table.rs: UPDATE_EXPECT=1 cargo test -p flag-sources k3s -->\n";

fn table(title: &str, rows: &[Row], dashes: &str) -> String {
    let mut text = format!("\n{title}\n\n| k3s | Xebec |\n|---|---|\n");
    for (words, effect) in rows {
        let words = words.split(' ').map(|word| match word {
            "*" => "any other".to_owned(),
            _ if word.starts_with(['-', 'K']) => format!("`{word}`"),
            _ => format!("`{dashes}{word}`"),
        });
        let effect = match effect {
            Effect::Same => "the same flag".to_owned(),
            Effect::Renamed("join") => "the same flag; on a master `--join`".to_owned(),
            Effect::Renamed(flag) | Effect::Address(flag, _) | Effect::Sets(flag) => format!("`--{flag}`"),
            Effect::Component(_) => "translated as below".to_owned(),
            Effect::TokenFile => "the flag without `-file`, with the file's content".to_owned(),
            Effect::FeatureGates => {
                "`--feature-gates`, for the whole cluster. A gate that Xebec cannot switch has no effect; to switch it off, or a restriction on, is **refused**.".to_owned()
            }
            Effect::RuntimeConfig => {
                "No effect: the default APIs are served. To switch one off is **refused**."
                    .to_owned()
            }
            Effect::Needless(why) => format!("No effect: {why}."),
            Effect::Refused(instead) => format!("**Refused**: {instead}."),
        };
        text += &format!("| {} | {effect} |\n", words.collect::<Vec<_>>().join(", "));
    }
    text
}

/// Returns the rows of a component's flags that `docs/k3s.md` lists individually. The trailing rows, whose flags only cause a warning, are
/// left out, because the page covers them all in one sentence.
fn listed(rows: &[Row]) -> &[Row] {
    let is_listed = |(words, effect): &Row| *words != "*" && !matches!(effect, Effect::Needless(_));
    &rows[..rows.iter().rposition(is_listed).map_or(0, |last| last + 1)]
}

#[test]
fn tables_in_the_k3s_documentation_match_those_generated_from_the_code() {
    let file = expect_test::expect_file!["../../../../docs/k3s.md"];
    let mut page = file.data().split_inclusive(MARKER).next().unwrap().to_owned();
    page += "\n## Commands\n\n| k3s | Xebec |\n|---|---|\n";
    page.extend(COMMANDS.map(|(command, instead)| format!("| `k3s {command}` | `{instead}` |\n")));
    page += &table("## Flags and variables", FLAGS, "--");
    for (words, effect) in FLAGS {
        if let Effect::Component(rows) = effect {
            page += &table(&format!("### --{}", words.split(' ').next().unwrap()), listed(rows), "");
        }
    }
    page += &table("### In all of these", listed(ANY_COMPONENT), "");
    page += "\nAny other flag of the component has no effect, and a warning says why. A flag that a Kubernetes component lacks is **refused**, as by k3s.\n";
    file.assert_eq(&page);
}
