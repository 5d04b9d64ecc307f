//! Splits an expression into tokens. Characters that belong to no token are reported and skipped.
//!
//! Upstream: `vendor/github.com/google/cel-go/parser/gen`.

use std::fmt;

use crate::source::Source;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TokenKind {
    Name,
    /// A CEL field name that is written in backquotes.
    QuotedName,
    Int,
    Uint,
    Float,
    String,
    Bytes,
    /// An operator, a bracket, or one of the words `in`, `true`, `false`, `null`.
    Sign,
    End,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Token<'t> {
    pub(crate) kind: TokenKind,
    pub(crate) text: &'t str,
    /// The token's offset from the start of the source, in characters.
    pub(crate) position: u32,
}

impl Token<'_> {
    pub(crate) fn is(&self, sign: &str) -> bool {
        self.kind == TokenKind::Sign && self.text == sign
    }
}

impl fmt::Display for Token<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            TokenKind::End => f.write_str("<EOF>"),
            _ => f.write_str(&self.text.replace('\n', "\\n").replace('\t', "\\t").replace('\r', "\\r")),
        }
    }
}

/// The operators and brackets, with longer ones first so that they match first.
const PUNCTUATION: [&str; 26] = [
    "==", "!=", "<=", ">=", "&&", "||", "<", ">", "[", "]", "{", "}", "(", ")", ".", ",", "-", "!", "?", ":", "+", "*",
    "/", "%", "=", "&",
];
/// The characters that are not CEL tokens by themselves, but only when they are doubled (`==`, `&&`).
const HALVES: [&str; 2] = ["=", "&"];

/// Returns all tokens of the source, followed by an end token.
pub(crate) fn tokens<'t>(source: &mut Source<'t>) -> Vec<Token<'t>> {
    let mut lexer = Lexer { rest: source.text(), position: 0 };
    let mut tokens = Vec::new();
    loop {
        lexer.skip_blanks();
        let position = lexer.position;
        if lexer.rest.is_empty() {
            tokens.push(Token { kind: TokenKind::End, text: "", position });
            return tokens;
        }
        match lexer.next() {
            Ok((kind, length)) => {
                let text = lexer.take(length);
                let is_word = matches!(text, "in" | "true" | "false" | "null");
                let kind = if is_word { TokenKind::Sign } else { kind };
                tokens.push(Token { kind, text, position });
            }
            Err(length) => {
                let wrong = lexer.take(length).replace('\n', "\\n");
                let message = format!("Syntax error: token recognition error at: '{wrong}'");
                source.report(Some(position), message);
            }
        }
    }
}

struct Lexer<'t> {
    rest: &'t str,
    position: u32,
}

impl<'t> Lexer<'t> {
    fn take(&mut self, length: usize) -> &'t str {
        let (text, rest) = self.rest.split_at(length);
        self.rest = rest;
        self.position += text.chars().count() as u32;
        text
    }

    fn skip_blanks(&mut self) {
        loop {
            let blank = |c: char| matches!(c, ' ' | '\t' | '\r' | '\n' | '\u{c}');
            let mut length = self.rest.len() - self.rest.trim_start_matches(blank).len();
            if self.rest.starts_with("//") {
                length = self.rest.find('\n').unwrap_or(self.rest.len());
            }
            if length == 0 {
                return;
            }
            self.take(length);
        }
    }

    /// Returns the kind and byte length of the next token, or as an error the length of the text that is not a token.
    fn next(&self) -> Result<(TokenKind, usize), usize> {
        let rest = self.rest;
        let first = rest.chars().next().expect("there is more text");
        if let Some(found) = string(rest) {
            return found;
        }
        if first.is_ascii_alphabetic() || first == '_' {
            let length = count(rest, |byte| byte.is_ascii_alphanumeric() || byte == b'_');
            return Ok((TokenKind::Name, length));
        }
        let after_point = rest.strip_prefix('.').is_some_and(|rest| digits(rest) > 0);
        if first.is_ascii_digit() || after_point {
            return Ok(number(rest));
        }
        if first == '`' {
            let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-/ ".contains(&byte);
            let length = count(&rest[1..], allowed);
            return if length > 0 && rest[1 + length..].starts_with('`') {
                Ok((TokenKind::QuotedName, length + 2))
            } else {
                Err(1 + length)
            };
        }
        match PUNCTUATION.iter().find(|sign| rest.starts_with(**sign)) {
            Some(sign) if !HALVES.contains(sign) => Ok((TokenKind::Sign, sign.len())),
            // `=x` is reported with what follows it.
            Some(_) | None if first == '|' || first == '=' || first == '&' => {
                let next = rest[1..].chars().next().map_or(0, char::len_utf8);
                Err(1 + next)
            }
            _ => Err(first.len_utf8()),
        }
    }
}

fn count(text: &str, expected: impl Fn(u8) -> bool) -> usize {
    text.bytes().take_while(|byte| expected(*byte)).count()
}

fn digits(text: &str) -> usize {
    count(text, |byte| byte.is_ascii_digit())
}

fn number(text: &str) -> (TokenKind, usize) {
    let unsigned = |length: usize| {
        if text[length..].starts_with(['u', 'U']) { (TokenKind::Uint, length + 1) } else { (TokenKind::Int, length) }
    };
    if let Some(hex) = text.strip_prefix("0x") {
        let length = count(hex, |byte| byte.is_ascii_hexdigit());
        if length > 0 {
            return unsigned(length + 2);
        }
    }
    let whole = digits(text);
    let mut length = whole;
    if let Some(fraction) = text[length..].strip_prefix('.') {
        let fraction = digits(fraction);
        length += if fraction > 0 { fraction + 1 } else { 0 };
    }
    if let Some(exponent) = text[length..].strip_prefix(['e', 'E']) {
        let sign = usize::from(exponent.starts_with(['+', '-']));
        let exponent = digits(&exponent[sign..]);
        length += if exponent > 0 { 1 + sign + exponent } else { 0 };
    }
    if length == whole { unsigned(length) } else { (TokenKind::Float, length) }
}

/// Scans a string or bytes literal, including its optional prefix letters `b` and `r`. Returns the token's kind and length, or an error
/// with the number of bytes to skip if the literal is not terminated. Returns `None` if `text` does not start with such a literal.
fn string(text: &str) -> Option<Result<(TokenKind, usize), usize>> {
    let (kind, after) = match text.strip_prefix(['b', 'B']) {
        Some(after) => (TokenKind::Bytes, after),
        None => (TokenKind::String, text),
    };
    let (raw, quoted) = match after.strip_prefix(['r', 'R']) {
        Some(quoted) => (true, quoted),
        None => (false, after),
    };
    let before = text.len() - quoted.len();
    let quote = quoted.chars().next().filter(|c| matches!(c, '"' | '\''))?;
    let triple = quote.to_string().repeat(3);
    if let Some(inner) = quoted.strip_prefix(&triple)
        && let Some(length) = quoted_length(inner, &triple, raw, true)
    {
        return Some(Ok((kind, before + 3 + length + 3)));
    }
    Some(match quoted_length(&quoted[1..], &triple[..1], raw, false) {
        Some(length) => Ok((kind, before + 1 + length + 1)),
        None => Err(quoted.find('\n').map_or(text.len(), |end| before + end + 1)),
    })
}

/// Returns the length in bytes of a string literal's content in `text`, up to the closing `quote`, or `None` if the literal is not closed.
/// `raw` says that backslashes do not escape, and `lines` that the literal may span several lines.
fn quoted_length(text: &str, quote: &str, raw: bool, lines: bool) -> Option<usize> {
    let mut escaped = false;
    for (index, character) in text.char_indices() {
        if escaped {
            escaped = false;
        } else if character == '\\' && !raw {
            escaped = true;
        } else if text[index..].starts_with(quote) {
            return Some(index);
        } else if !lines && matches!(character, '\n' | '\r') {
            return None;
        }
    }
    None
}
