//! Resolves the field paths that CEL rules and selectable fields use, such as `.spec.name` and `.spec.labels['a.b']`.
//!
//! Upstream: `staging/src/k8s.io/apiextensions-apiserver/pkg/apiserver/schema/cel/validation.go`.

use crate::props::{Additional, Props};

/// Resolves a field path, such as `.spec.size`, against a CRD's schema. Returns the path as error messages print it, and the schema of the
/// field. `brackets` allows the notation `['name']`.
///
/// # Errors
///
/// Returns upstream's message if the path is invalid.
pub(crate) fn resolve<'v>(path: &str, schema: Props<'v>, brackets: bool) -> Result<(String, Props<'v>), String> {
    const NO_FIELD: &str = "does not refer to a valid field";
    const END: &str = "unexpected end of JSON path";
    let (mut written, mut schema) = (String::new(), schema);
    let mut tokens = tokens(path).into_iter();
    while let Some(token) = tokens.next() {
        let name = match token {
            "." => tokens.next().ok_or(END)?.to_owned(),
            "[" if !brackets => return Err("array notation is not allowed".to_owned()),
            "[" => {
                let quoted = tokens.next().ok_or(END)?;
                let inner = quoted.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\''));
                let inner = inner.ok_or_else(|| format!("expected single quoted string but got {quoted}"))?;
                match tokens.next().ok_or(END)? {
                    "]" => unescape(inner)?,
                    other => return Err(format!("expected ] but got {other}")),
                }
            }
            other => return Err(format!("expected [ or . but got: {other}")),
        };
        if schema.has_properties() {
            schema = schema.property(&name).ok_or(NO_FIELD)?;
            if !written.is_empty() {
                written.push('.');
            }
            written.push_str(&name);
        } else {
            match schema.additional() {
                Some(Additional::Schema(values)) => schema = values,
                _ => return Err(NO_FIELD.to_owned()),
            }
            written += &format!("[{name}]");
        }
    }
    Ok((written, schema))
}

/// Splits a field path into dots, brackets and the names between them. A quoted name stays one token, with its quotes.
fn tokens(path: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    let mut rest = path;
    while let Some(first) = rest.chars().next() {
        let end = match first {
            '.' | '[' | ']' => 1,
            '\'' => {
                let mut before = '\'';
                let close = rest.char_indices().skip(1).find(|(_, c)| {
                    let closes = *c == '\'' && before != '\\';
                    before = *c;
                    closes
                });
                close.map_or(rest.len(), |(at, _)| at + 1)
            }
            _ => rest.find(['.', '[', ']']).unwrap_or(rest.len()),
        };
        tokens.push(&rest[..end]);
        rest = &rest[end..];
    }
    tokens
}

fn unescape(text: &str) -> Result<String, String> {
    let mut out = String::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        let escaped = match c {
            '\\' => chars.next(),
            c => {
                out.push(c);
                continue;
            }
        };
        out.push(match escaped {
            Some('a') => '\u{7}',
            Some('b') => '\u{8}',
            Some('f') => '\u{c}',
            Some('n') => '\n',
            Some('r') => '\r',
            Some('t') => '\t',
            Some('v') => '\u{b}',
            Some(c @ ('\'' | '\\')) => c,
            other => {
                let other = other.map(String::from).unwrap_or_default();
                return Err(format!("invalid string literal: invalid escape char \\{other}"));
            }
        });
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn field_paths_in_a_crd_resolve_to_the_schemas_of_their_fields() {
        let schema = json!({"properties": {
            "a": {"type": "string"},
            "m": {"additionalProperties": {"type": "integer"}},
        }});
        let found = |path: &str, brackets| {
            let found = resolve(path, Props(&schema), brackets);
            found.map(|(written, schema)| format!("{written}: {}", schema.type_name()))
        };
        assert_eq!(found(".a", false).as_deref(), Ok("a: string"));
        assert_eq!(found(".m['x.y']", true).as_deref(), Ok("m[x.y]: integer"));
        for (path, problem) in [
            (".b", "does not refer to a valid field"),
            ("a", "expected [ or . but got: a"),
            (".", "unexpected end of JSON path"),
            (".m[0]", "expected single quoted string but got 0"),
        ] {
            assert_eq!(found(path, true), Err(problem.to_owned()));
        }
        assert_eq!(found("['a']", false), Err("array notation is not allowed".to_owned()));
    }
}
