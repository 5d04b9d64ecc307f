//! Expands `$(VAR)` references in a container's command, arguments and environment variables, as Kubernetes defines them. It does no I/O.
//!
//! Upstream: `third_party/forked/golang/expansion`.

use k8s_openapi::api::core::v1::Container;

/// The maximum size of a text after its `$(VAR)` references are expanded, in bytes. Linux starts no program with more than this in its
/// environment and arguments.
pub(super) const MAX_BYTES: usize = 6 << 20;

/// Replaces each `$(NAME)` that `lookup` knows; an unknown one stays, and `$$` is a literal `$`. Nothing is replaced once the
/// result is longer than `MAX_BYTES`.
pub fn expand(text: &str, lookup: impl Fn(&str) -> Option<String>) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find('$').filter(|_| out.len() <= MAX_BYTES) {
        out.push_str(&rest[..at]);
        let after = &rest[at + 1..];
        if let Some(tail) = after.strip_prefix('$') {
            out.push('$');
            rest = tail;
        } else if let Some((name, tail)) = after.strip_prefix('(').and_then(|t| t.split_once(')')) {
            match lookup(name) {
                Some(value) => out.push_str(&value),
                None => out.push_str(&format!("$({name})")),
            }
            rest = tail;
        } else {
            out.push('$');
            rest = after;
        }
    }
    out.push_str(rest);
    out
}

/// Expands the `$(VAR)` references in `text` with the literal values of the container's environment variables, as is done for exec probes.
/// A variable with `valueFrom` expands to an empty string.
pub(crate) fn expand_static(text: &str, container: &Container) -> String {
    expand(text, |name| {
        let variable = container.env.iter().flatten().rfind(|v| v.name == name)?;
        Some(variable.value.clone().unwrap_or_default())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variable_references_are_expanded_unless_unknown_escaped_or_malformed() {
        let check = |text: &str, expect: &str| {
            assert_eq!(expand(text, |n| (n == "A").then(|| "1".to_string())), expect, "{text}");
        };
        check("$(A)-$(B)", "1-$(B)");
        check("$$(A) $A $", "$(A) $A $");
        check("$(A", "$(A");
        check("a$$$(A)", "a$1");
    }

    #[test]
    fn exec_probes_expand_only_literal_env_values() {
        let env = serde_json::json!([{"name": "A", "value": "1"}, {"name": "A", "value": "2"}, {"name": "B", "valueFrom": {}}]);
        let container = serde_json::from_value(serde_json::json!({"env": env})).expect("a container");
        assert_eq!(expand_static("$(A)/$(B)/$(C)", &container), "2//$(C)");
    }
}
