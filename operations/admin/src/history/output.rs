//! Formats journal changes and undo plans as text.

use std::io::Write;

use comfy_table::{Table, presets::NOTHING};
use history::api::{Action, Change, Effect, Plan};

/// Makes `text` safe to print. Other users chose the names and values, so control characters must not reach the terminal.
pub fn printable(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() && !matches!(c, '\n' | '\t') {
            safe.push_str(&format!("\\u{:04x}", u32::from(c)))
        } else {
            safe.push(c)
        }
    }
    safe
}

pub fn print(text: &str) {
    // The reader may be `head`.
    let _ = writeln!(std::io::stdout(), "{}", printable(text));
}

pub fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn table<const N: usize>(header: [&str; N], rows: impl Iterator<Item = [String; N]>, has_namespaces: bool) -> String {
    let mut table = Table::new();
    table.load_preset(NOTHING);
    for row in [header.map(str::to_owned)].into_iter().chain(rows) {
        let cells = row.into_iter().zip(header).filter(|(_, column)| has_namespaces || *column != "NAMESPACE");
        table.add_row(cells.map(|(cell, _)| cell.replace('\n', " ")));
    }
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table.trim_fmt()
}

fn verb(change: &Change) -> String {
    let verb = match (change.action, change.subresource.as_str()) {
        (Action::Create, _) => "create",
        (Action::Finalize, _) => "finalize",
        (Action::Delete, "eviction") => "evict",
        (Action::Delete, _) if change.cascade => "delete (cascade)",
        (Action::Delete, _) => "delete",
        (Action::Update, "") => &change.verb,
        (Action::Update, subresource) => subresource,
    };
    change.undo_of.map_or(verb.to_owned(), |id| format!("{verb} (undo of {id})"))
}

fn user(change: &Change) -> String {
    match &change.impersonator {
        Some(impersonator) => format!("{impersonator} as {}", change.user),
        None if change.source_ip.is_none() => change.user.replace("system:serviceaccount:kube-system:", ""),
        None => change.user.clone(),
    }
}

pub fn changes(changes: &[Change], has_namespaces: bool) -> String {
    let rows = changes.iter().map(|change| {
        let (id, time) = (change.id.to_string(), format!("{:.0}", change.time));
        [id, time, verb(change), change.namespace.clone(), change.object(), user(change), change.client.clone()]
    });
    table(["ID", "TIME", "VERB", "NAMESPACE", "OBJECT", "USER", "CLIENT"], rows, has_namespaces)
}

fn headline(change: &Change) -> String {
    let clause = |word, text: &str| {
        if text.is_empty() { String::new() } else { format!(" {word} {text}") }
    };
    let (place, client) = (clause("in", &change.namespace), clause("with", &change.client));
    let what = format!("{} {}{place} by {}{client}", verb(change), change.object(), user(change));
    format!("Change {} at {:.0}: {}", change.id, change.time, what.replace('\n', " "))
}

pub fn with_diff(change: &Change) -> String {
    let text = format!("{}\n{}", headline(change), change.diff.as_deref().unwrap_or_default());
    text.trim_end().to_owned()
}

pub fn plan(plan: &Plan) -> String {
    let change = &plan.change;
    let mut parts = vec![if !plan.more_changes.is_empty() {
        let all = Vec::from_iter(plan.changes().cloned());
        changes(&all, all.iter().any(|one| !one.namespace.is_empty()))
    } else if change.action == Action::Update {
        with_diff(change)
    } else {
        headline(change)
    }];
    let steps = Vec::from_iter(plan.steps.iter().filter(|step| step.effect != Effect::Unchanged));
    let is_elsewhere = |namespace: &str| !["", change.namespace.as_str(), change.name.as_str()].contains(&namespace);
    let has_namespaces = steps.iter().any(|step| is_elsewhere(&step.namespace));
    let rows = steps.iter().map(|step| {
        [format!("{:?}", step.effect).to_lowercase(), step.namespace.clone(), step.object.clone(), step.note.clone()]
    });
    if !steps.is_empty() {
        parts.push(table(["PLAN", "NAMESPACE", "OBJECT", "NOTE"], rows, has_namespaces));
    }
    parts.extend(plan.warnings.iter().map(|warning| format!("Warning: {warning}.")));
    parts.join("\n\n") + "\n"
}
