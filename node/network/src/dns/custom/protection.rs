//! Recognizes the directives that protect names: `acl`, and a `forward` that asks for encryption.
//!
//! Other directives are ignored if they cannot take effect. For these, the names get SERVFAIL instead, also if the directive is in a part
//! of the ConfigMap that is skipped.

use super::forward::tls_address;
use super::{Directive, Files, MOUNT, syntax};

/// Returns whether a target of `forward` has a scheme other than that of plain DNS, even if a slash is missing after `tls:`.
pub(super) fn is_encrypted(target: &str) -> bool {
    target.starts_with("tls:") || target.split_once("://").is_some_and(|(scheme, _)| scheme != "dns")
}

/// Returns whether a directive protects names, or imports a directive that does.
pub(super) fn is_asked_by(directive: &Directive, files: &Files) -> bool {
    match directive.name.as_str() {
        "import" => directive.arguments.iter().any(|pattern| is_imported(pattern, files)),
        _ => protects(directive),
    }
}

/// Returns whether a text that need not parse seems to have a directive that protects names.
pub(super) fn is_mentioned_in(text: &str) -> bool {
    text.lines().filter_map(|line| line.split('#').next()).any(|line| {
        let words = Vec::from_iter(line.split(|c: char| c.is_whitespace() || "{}\"\u{feff}".contains(c)));
        words.contains(&"acl") || (words.contains(&"forward") && words.iter().any(|word| is_encrypted(word)))
    })
}

fn protects(directive: &Directive) -> bool {
    match directive.name.as_str() {
        "acl" => true,
        "forward" => directive.words().any(is_encrypted),
        // A misspelt `forward`. A server block may name zones with that scheme too, but no address.
        _ => directive.arguments.iter().any(|word| tls_address(word).is_some()),
    }
}

/// Returns whether the files or the snippet that an `import` names protect names.
fn is_imported(pattern: &str, files: &Files) -> bool {
    let snippet = format!("({pattern})");
    let pattern = pattern.strip_prefix(MOUNT).unwrap_or(pattern);
    let is_named = |key: &str| match pattern.split_once('*').zip(pattern.rsplit_once('*')) {
        Some(((start, _), (_, end))) => key.starts_with(start) && key.ends_with(end),
        None => key == pattern,
    };
    files.iter().any(|(key, text)| {
        if is_named(key) {
            return is_mentioned_in(text);
        }
        let blocks = text.contains(&snippet).then(|| syntax::parse(text).unwrap_or_default());
        blocks.iter().flatten().any(|block| block.name == snippet && block.block.iter().any(protects))
    })
}
