//! Quotes strings as Go's `%q` format does. Upstream's messages contain names quoted that way, and clients compare messages, so the
//! escaping must be the same.

use std::fmt::Write;

/// Quotes as Go's `%q`: printable Unicode stays, control characters and quotes are escaped.
pub fn go_quote(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 2);
    out.push('"');
    for c in text.chars() {
        match c {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '\u{7}' => out.push_str("\\a"),
            '\u{8}' => out.push_str("\\b"),
            '\u{b}' => out.push_str("\\v"),
            '\u{c}' => out.push_str("\\f"),
            c if (c as u32) < 0x20 || c as u32 == 0x7f => push(&mut out, format_args!("\\x{:02x}", c as u32)),
            c if is_printable(c) => out.push(c),
            c if (c as u32) < 0x10000 => push(&mut out, format_args!("\\u{:04x}", c as u32)),
            c => push(&mut out, format_args!("\\U{:08x}", c as u32)),
        }
    }
    out.push('"');
    out
}

fn push(out: &mut String, args: std::fmt::Arguments<'_>) {
    out.write_fmt(args).expect("writing to a String does not fail");
}

// Go asks for Unicode's printable categories; what differs in practice are invisible spaces and format characters.
fn is_printable(c: char) -> bool {
    !(c.is_control()
        || (c.is_whitespace() && c != ' ')
        || matches!(c as u32, 0xad | 0x200b..=0x200f | 0x202a..=0x202e | 0x2060..=0x206f | 0xfeff | 0xe000..=0xf8ff))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_are_quoted_like_strconv_quote_in_the_go_language() {
        for (input, expected) in [
            ("web", r#""web""#),
            ("a\"b\\c\n\0", r#""a\"b\\c\n\x00""#),
            ("größe ✓", r#""größe ✓""#),
            ("zero\u{200b}width", r#""zero\u200bwidth""#),
        ] {
            assert_eq!(go_quote(input), expected);
        }
    }
}
