//! Escapes field names for use in expressions, because not every JSON name is an identifier.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/cel/escaping.go`.

use std::borrow::Cow;

/// Words that cannot be identifiers.
const RESERVED: [&str; 21] = [
    "true",
    "false",
    "null",
    "in",
    "as",
    "break",
    "const",
    "continue",
    "else",
    "for",
    "function",
    "if",
    "import",
    "let",
    "loop",
    "package",
    "namespace",
    "return",
    "var",
    "void",
    "while",
];

pub(crate) fn is_reserved(name: &str) -> bool {
    RESERVED.contains(&name)
}

/// Escapes a field name as an identifier: `kube-api` becomes `kube__dash__api`. Returns `None` if the name cannot be escaped.
pub fn escape(name: &str) -> Option<Cow<'_, str>> {
    let first = name.as_bytes().first()?;
    if first.is_ascii_digit() {
        return None;
    }
    if is_reserved(name) {
        return Some(format!("__{name}__").into());
    }
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-./".contains(&byte);
    if !name.bytes().all(allowed) {
        return None;
    }
    if !name.contains(['-', '.', '/']) && !name.contains("__") {
        return Some(name.into());
    }
    let spelled = name
        .replace("__", "__underscores__")
        .replace('.', "__dot__")
        .replace('-', "__dash__")
        .replace('/', "__slash__");
    Some(spelled.into())
}

/// Reverses Kubernetes' escaping of field names in CEL, such as `a__dash__b` for `a-b`. Returns `None` if `name` is not a valid escaped
/// name.
pub fn unescape(name: &str) -> Option<Cow<'_, str>> {
    if !name.contains("__") {
        return Some(name.into());
    }
    let mut plain = String::with_capacity(name.len());
    let mut rest = name;
    while let Some(start) = rest.find("__") {
        let after = &rest[start + 2..];
        let word = match after.find('_') {
            Some(end) if end > 0 && after[end..].starts_with("__") => &after[..end],
            // Underscores that enclose nothing stay.
            _ => {
                plain.push_str(&rest[..start + 1]);
                rest = &rest[start + 1..];
                continue;
            }
        };
        plain.push_str(&rest[..start]);
        match word {
            "underscores" => plain.push_str("__"),
            "dot" => plain.push('.'),
            "dash" => plain.push('-'),
            "slash" => plain.push('/'),
            word if is_reserved(word) && name.len() == word.len() + 4 => plain.push_str(word),
            _ => return None,
        }
        rest = &after[word.len() + 2..];
    }
    plain.push_str(rest);
    Some(plain.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field_names_round_trip_through_escaping() {
        for (name, spelled) in [
            ("replicas", "replicas"),
            ("a_b", "a_b"),
            ("kube-api", "kube__dash__api"),
            ("a.b/c", "a__dot__b__slash__c"),
            ("a__b", "a__underscores__b"),
            ("namespace", "__namespace__"),
        ] {
            assert_eq!(escape(name).as_deref(), Some(spelled));
            assert_eq!(unescape(spelled).as_deref(), Some(name));
        }
        for name in ["", "1a", "a b", "ü"] {
            assert_eq!(escape(name), None, "{name}");
        }
        assert_eq!(unescape("__nothing__"), None);
        assert_eq!(unescape("a__for__"), None);
    }
}
