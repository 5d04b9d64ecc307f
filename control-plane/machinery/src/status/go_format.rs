//! Formats JSON like Go's `json.Marshal`, whose output appears in upstream's messages.
//!
//! Clients compare messages, so a value must be escaped as Go does. This module handles only text.

use std::fmt::Write;

use serde_json::Value;

/// Compact JSON as Go's `json.Marshal` writes it, except for the order of keys.
pub fn go_json(value: &Value) -> String {
    escape_html(value.to_string())
}

/// Escapes `<`, `>`, `&`, U+2028 and U+2029 in compact JSON text, as Go's JSON encoder does to make the text safe inside HTML.
pub(crate) fn escape_html(plain: String) -> String {
    let special = ['<', '>', '&', '\u{2028}', '\u{2029}'];
    if !plain.contains(special) {
        return plain;
    }
    let mut out = String::with_capacity(plain.len() + 16);
    for c in plain.chars() {
        if special.contains(&c) {
            write!(out, "\\u{:04x}", c as u32).expect("writing to a String does not fail");
        } else {
            out.push(c);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_escapes_html_characters_like_gos_encoding_json() {
        assert_eq!(go_json(&serde_json::json!({"a": "<b>"})), r#"{"a":"\u003cb\u003e"}"#);
    }
}
