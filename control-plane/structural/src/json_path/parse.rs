//! The parser of JSONPath expressions.

use serde_json::Value;

use super::{JsonPath, Step};

/// The maximum nesting depth of a JSONPath. Paths nest because a filter contains further paths.
const MAX_DEPTH: u32 = 16;

impl JsonPath {
    /// Parses a JSONPath. Returns `None` if it is invalid.
    pub(crate) fn parse(text: &str) -> Option<JsonPath> {
        parse(text, 0)
    }
}

fn parse(text: &str, depth: u32) -> Option<JsonPath> {
    let mut steps = Vec::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        rest = if depth > MAX_DEPTH {
            return None;
        } else if let Some(after) = rest.strip_prefix("[?(") {
            filter(after, &mut steps, depth)?
        } else if let Some(after) = rest.strip_prefix("..") {
            if steps.last() == Some(&Step::Recursive) {
                return None;
            }
            steps.push(Step::Recursive);
            if after.starts_with(|c: char| c.is_alphanumeric() || c == '_') { field(after, &mut steps) } else { after }
        } else {
            match first {
                ' ' | '@' | '$' => &rest[1..],
                '[' => array(&rest[1..], &mut steps, depth)?,
                '.' => field(&rest[1..], &mut steps),
                '"' | '\'' => quoted(rest, first, &mut steps)?,
                '+' | '-' | '0'..='9' => number(rest, &mut steps)?,
                't' | 'f' => boolean(rest, &mut steps)?,
                _ => return None,
            }
        };
    }
    Some(JsonPath(steps.into()))
}

/// Parses a field name up to the next delimiter, and returns the remaining text. A backslash escapes the next character.
fn field<'t>(text: &'t str, steps: &mut Vec<Step>) -> &'t str {
    let mut escaped = false;
    let mut name = String::new();
    let mut end = text.len();
    for (at, c) in text.char_indices() {
        if !escaped && " \t\r\n.,[]$@{}".contains(c) {
            end = at;
            break;
        }
        escaped = !escaped && c == '\\';
        if !escaped {
            name.push(c);
        }
    }
    steps.push(match name.as_str() {
        "*" => Step::Every,
        name => Step::Field(name.into()),
    });
    &text[end..]
}

fn quoted<'t>(text: &'t str, quote: char, steps: &mut Vec<Step>) -> Option<&'t str> {
    let mut escaped = false;
    let mut content = String::new();
    for (at, c) in text.char_indices().skip(1) {
        match c {
            '\n' => return None,
            c if escaped => {
                escaped = false;
                content.push(match c {
                    'n' => '\n',
                    't' => '\t',
                    'r' => '\r',
                    c => c,
                });
            }
            '\\' => escaped = true,
            c if c == quote => {
                steps.push(Step::Literal(content.into()));
                return Some(&text[at + 1..]);
            }
            c => content.push(c),
        }
    }
    None
}

fn number<'t>(text: &'t str, steps: &mut Vec<Step>) -> Option<&'t str> {
    let digits = text[1..].find(|c: char| !c.is_ascii_digit() && c != '.');
    let (number, rest) = text.split_at(digits.map_or(text.len(), |end| end + 1));
    let value = match number.parse::<i64>() {
        Ok(integer) => Value::from(integer),
        Err(_) => Value::from(number.parse::<f64>().ok()?),
    };
    steps.push(Step::Literal(value));
    Some(rest)
}

fn boolean<'t>(text: &'t str, steps: &mut Vec<Step>) -> Option<&'t str> {
    let (value, rest) = match text.strip_prefix("true") {
        Some(rest) => (true, rest),
        None => (false, text.strip_prefix("false")?),
    };
    steps.push(Step::Literal(value.into()));
    Some(rest)
}

fn array<'t>(text: &'t str, steps: &mut Vec<Step>, depth: u32) -> Option<&'t str> {
    let (inner, rest) = text.split_once(']')?;
    let inner = if inner == "*" { ":" } else { inner };
    if inner.contains('\n') {
        return None;
    }
    if inner.contains(',') {
        let parts = inner.split(',').map(|part| parse(&format!("[{}]", part.trim()), depth + 1));
        steps.push(Step::Union(parts.collect::<Option<Vec<_>>>()?.into()));
        return Some(rest);
    }
    let named = inner.strip_prefix('\'').and_then(|inner| inner.strip_suffix('\''));
    if let Some(name) = named.filter(|name| !name.contains('\'')) {
        steps.extend(parse(&format!(".{name}"), depth + 1)?.0);
        return Some(rest);
    }
    let bounds: Vec<&str> = inner.split(':').collect();
    if bounds.len() > 3 || inner.is_empty() {
        return None;
    }
    let bound = |index: usize| match bounds.get(index) {
        None | Some(&"") => Some(None),
        Some(text) => text.parse::<i64>().ok().map(Some),
    };
    steps.push(Step::Slice { from: bound(0)?, to: bound(1)?, single: bounds.len() == 1, by: bound(2)? });
    Some(rest)
}

/// Parses the filter expression inside `[?( … )]`, and returns the remaining text.
fn filter<'t>(text: &'t str, steps: &mut Vec<Step>, depth: u32) -> Option<&'t str> {
    let mut quote = None;
    let mut before = ' ';
    let end = text.char_indices().find(|(_, c)| {
        match (quote, *c) {
            (None, ')') => return true,
            (None, '"' | '\'') => quote = Some(*c),
            (Some(open), c) if c == open && before != '\\' => quote = None,
            _ => {}
        }
        before = *c;
        false
    });
    let (inner, rest) = text.split_at(end?.0);
    let rest = rest.strip_prefix(")]")?;
    let is_operator = |c: char| "!<>=".contains(c);
    let operator = inner.find(is_operator).filter(|at| *at > 0);
    let step = match operator {
        None => Step::Filter { left: parse(inner, depth + 1)?, compared: None },
        Some(at) => {
            let right = inner[at..].trim_start_matches(is_operator);
            let operator = &inner[at..inner.len() - right.len()];
            Step::Filter {
                left: parse(&inner[..at], depth + 1)?,
                compared: Some((operator.into(), parse(right, depth + 1)?)),
            }
        }
    };
    steps.push(step);
    Some(rest)
}
