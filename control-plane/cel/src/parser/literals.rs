//! Parses literals: numbers, strings and keywords that are values.

use super::Parser;
use crate::ast::{Expression, Kind};
use crate::lexer::TokenKind;
use crate::value::Value;

impl Parser<'_, '_> {
    /// Reads a literal, if there is one.
    pub(super) fn literal(&mut self) -> Option<Expression> {
        let first = self.token();
        let negative = first.is("-");
        let token = if negative { *self.tokens.get(self.at + 1)? } else { first };
        let value = match (token.kind, token.text) {
            (TokenKind::Int, text) => int(text, negative).map(Value::Int).ok_or("invalid int literal"),
            (TokenKind::Float, text) => match text.parse::<f64>() {
                Ok(value) if value.is_finite() => Ok(Value::Double(if negative { -value } else { value })),
                _ => Err("invalid double literal"),
            },
            _ if negative => return None,
            (TokenKind::Uint, text) => uint(text).map(Value::Uint).ok_or("invalid uint literal"),
            (TokenKind::String, text) => match unescape(text, false) {
                Ok(bytes) => Ok(Value::text(String::from_utf8_lossy(&bytes).into_owned())),
                Err(why) => Err(why),
            },
            (TokenKind::Bytes, text) => unescape(&text[1..], true).map(|bytes| Value::Bytes(bytes.into())),
            (TokenKind::Sign, "true") => Ok(Value::Bool(true)),
            (TokenKind::Sign, "false") => Ok(Value::Bool(false)),
            (TokenKind::Sign, "null") => Ok(Value::Null),
            _ => return None,
        };
        self.at += 1 + usize::from(negative);
        let kind = match value {
            Ok(value) => Kind::Literal(value),
            Err(why) => {
                self.source.report(Some(first.position), why);
                Kind::Missing
            }
        };
        Some(self.node(first.position, 0, kind))
    }
}

fn int(text: &str, negative: bool) -> Option<i64> {
    let value = match text.strip_prefix("0x") {
        Some(hex) => i128::from(u64::from_str_radix(hex, 16).ok()?),
        None => i128::from(text.parse::<u64>().ok()?),
    };
    i64::try_from(if negative { -value } else { value }).ok()
}

fn uint(text: &str) -> Option<u64> {
    let text = &text[..text.len() - 1];
    match text.strip_prefix("0x") {
        Some(hex) => u64::from_str_radix(hex, 16).ok(),
        None => text.parse().ok(),
    }
}

/// Decodes the escapes of a quoted literal. `\xff` is one byte in a bytes literal, and one character in a string.
fn unescape(quoted: &str, bytes: bool) -> Result<Vec<u8>, &'static str> {
    const UNESCAPE_ERROR: &str = "unable to unescape string";
    let quoted = quoted.replace("\r\n", "\n").replace('\r', "\n");
    let (raw, quoted) = match quoted.strip_prefix(['r', 'R']) {
        Some(rest) => (true, rest),
        None => (false, &*quoted),
    };
    let triple = quoted.len() >= 6 && (quoted.starts_with("'''") || quoted.starts_with("\"\"\""));
    let quote = if triple { 3 } else { 1 };
    let text = &quoted[quote..quoted.len() - quote];
    if raw || !text.contains('\\') {
        return Ok(text.as_bytes().to_vec());
    }
    let mut plain = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some(start) = rest.find('\\') {
        plain.extend_from_slice(&rest.as_bytes()[..start]);
        rest = &rest[start + 1..];
        let letter = rest.chars().next().ok_or("unable to unescape string, found '\\' as last character")?;
        let simple = match letter {
            'a' => Some(7),
            'b' => Some(8),
            'f' => Some(12),
            'n' => Some(b'\n'),
            'r' => Some(b'\r'),
            't' => Some(b'\t'),
            'v' => Some(11),
            '\\' | '\'' | '"' | '`' | '?' => Some(letter as u8),
            _ => None,
        };
        if let Some(byte) = simple {
            plain.push(byte);
            rest = &rest[1..];
            continue;
        }
        // How many digits follow, and of which base.
        let (skip, count, base) = match letter {
            'x' | 'X' => (1, 2, 16),
            'u' if !bytes => (1, 4, 16),
            'U' if !bytes => (1, 8, 16),
            '0'..='3' => (0, 3, 8),
            _ => return Err(UNESCAPE_ERROR),
        };
        let digits = rest.get(skip..skip + count).ok_or(UNESCAPE_ERROR)?;
        if !digits.chars().all(|digit| digit.is_digit(base)) {
            return Err(match base {
                8 => "unable to unescape octal sequence in string",
                _ => UNESCAPE_ERROR,
            });
        }
        let code = u32::from_str_radix(digits, base).map_err(|_| UNESCAPE_ERROR)?;
        if bytes {
            plain.push(code as u8);
        } else {
            let character = char::from_u32(code).ok_or("invalid unicode code point")?;
            plain.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        }
        rest = &rest[skip + count..];
    }
    plain.extend_from_slice(rest.as_bytes());
    Ok(plain)
}
