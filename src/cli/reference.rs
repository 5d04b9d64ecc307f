//! Writes docs/reference.md from the commands' own help, and fails when the page differs. `UPDATE_EXPECT=1` rewrites it.

use clap::{Arg, Command};

use super::help;

const INTRODUCTION: &str = "# Commands, flags and configuration

<!-- Generated from src/cli.rs: UPDATE_EXPECT=1 cargo test --bin xebec reference -->

`xebec server`, `agent`, `witness` and `store` take every flag also from the YAML file that `--config` names, without the dashes. The installed
service reads `/etc/xebec/server.yaml`, `agent.yaml` or `witness.yaml`. A flag on the command line wins.

```yaml
advertise-address: 192.0.2.11
tls-san: [cluster.example.com, 192.0.2.10]
etcd-snapshot-retention: 10
self-fence: true
```
";

fn visible_flags(command: &Command) -> impl Iterator<Item = &Arg> {
    let all = command.get_arguments();
    all.filter(|flag| !flag.is_hide_set() && !matches!(flag.get_id().as_str(), "help" | "version"))
}

/// Formats `text` as a single-line cell of a Markdown table.
fn cell(text: &str) -> String {
    let words: Vec<&str> = text.split_whitespace().collect();
    let parts = words.join(" ").replace('|', "\\|");
    let parts = parts.split('`').zip([false, true].into_iter().cycle());
    let escaped = parts.map(|(part, is_code)| if is_code { part.to_owned() } else { part.replace('<', "&lt;") });
    escaped.collect::<Vec<_>>().join("`")
}

fn row(flag: &Arg) -> String {
    let takes_value = flag.get_action().takes_values();
    let values = flag.get_possible_values();
    let values: Vec<&str> = values.iter().map(|value| value.get_name()).collect();
    let value = match flag.get_value_names() {
        _ if !takes_value => String::new(),
        _ if !values.is_empty() => values.join("|"),
        Some([name, ..]) => name.to_string(),
        _ => flag.get_id().as_str().to_uppercase(),
    };
    let usage = match flag.get_long() {
        Some(long) if flag.is_require_equals_set() => format!("--{long}[={value}]"),
        Some(long) => format!("--{long} {value}"),
        None => value,
    };
    let usage = cell(&format!("`{}`", usage.trim()));
    let help = flag.get_long_help().or(flag.get_help());
    let mut help = cell(&help.map(ToString::to_string).unwrap_or_default());
    if let Some(variable) = flag.get_env() {
        help += &format!(" (`{}`)", variable.display());
    }
    let defaults = flag.get_default_values().iter();
    let defaults = defaults.filter(|value| takes_value && !value.is_empty());
    let defaults: Vec<String> = defaults.map(|value| format!("`{}`", value.display())).collect();
    format!("| {usage} | {} | {help} |\n", defaults.join(", "))
}

fn section(page: &mut String, parent: &str, command: &Command) {
    let name = format!("{parent} {}", command.get_name());
    let about = command.get_long_about().or(command.get_about());
    let about = about.map(ToString::to_string).unwrap_or_default();
    let level = "#".repeat(name.split(' ').count());
    *page += &format!("\n{level} {name}\n\n{}.\n", about.trim_end().trim_end_matches('.'));
    // `install server` and its like have the flags of the command that they name.
    let is_role = parent != "xebec" && matches!(command.get_name(), "server" | "agent" | "witness");
    if is_role {
        *page += &format!("\nIt takes the flags of [xebec {0}](#xebec-{0}).\n", command.get_name());
        return;
    }
    let mut headings: Vec<Option<&str>> = Vec::new();
    for heading in visible_flags(command).map(Arg::get_help_heading) {
        if !headings.contains(&heading) {
            headings.push(heading);
        }
    }
    for heading in headings {
        *page += &format!("\n| {} | Default | Description |\n|---|---|---|\n", heading.unwrap_or("Flag"));
        let flags = visible_flags(command).filter(|flag| flag.get_help_heading() == heading);
        page.extend(flags.map(row));
    }
    sections(page, &name, command);
}

fn sections(page: &mut String, name: &str, command: &Command) {
    for below in command.get_subcommands().filter(|below| !below.is_hide_set()) {
        section(page, name, below);
    }
}

#[test]
fn command_line_reference_in_the_docs_matches_the_generated_help() {
    let mut page = INTRODUCTION.to_owned();
    sections(&mut page, "xebec", &help::command());
    expect_test::expect_file!["../../docs/reference.md"].assert_eq(&page);
}
