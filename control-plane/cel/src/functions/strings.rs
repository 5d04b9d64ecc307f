//! The string functions of CEL. Positions in strings are counted in characters.

use super::Row;
use crate::cost::CostRule;
use crate::cost_tracker::CostTracker;
use crate::error::Error;
use crate::value::{List, Text, Value, characters};

pub(super) const ROWS: &[Row] = &[
    ("contains", CostRule::Contains, contains, &["string.(string): bool"]),
    ("startsWith", CostRule::ReadArgument, starts_with, &["string.(string): bool"]),
    ("endsWith", CostRule::ReadArgument, ends_with, &["string.(string): bool"]),
    ("charAt", CostRule::ONE, char_at, &["string.(int): string"]),
    ("lowerAscii", CostRule::Rewrite, lower, &["string.(): string"]),
    ("upperAscii", CostRule::Rewrite, upper, &["string.(): string"]),
    ("trim", CostRule::Rewrite, trim, &["string.(): string"]),
    ("substring", CostRule::Rewrite, substring, &["string.(int): string", "string.(int, int): string"]),
    (
        "replace",
        CostRule::Replace,
        replace,
        &["string.(string, string): string", "string.(string, string, int): string"],
    ),
    ("split", CostRule::Split, split, &["string.(string): list(string)", "string.(string, int): list(string)"]),
    ("join", CostRule::Join, join, &["list(string).(): string", "list(string).(string): string"]),
    ("strings.quote", CostRule::Quote, quote, &["(string): string"]),
    ("jsonpatch.escapeKey", CostRule::ReadFirst, escape_key, &["(string): string"]),
];

type EvalResult<'v> = Result<Value<'v>, Error>;

fn contains<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    match arguments {
        [Value::String(text), Value::String(part)] => Ok(Value::Bool(text.contains(&**part))),
        _ => Err(Error::no_such_overload()),
    }
}

fn starts_with<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    match arguments {
        [Value::String(text), Value::String(part)] => Ok(Value::Bool(text.starts_with(&**part))),
        _ => Err(Error::no_such_overload()),
    }
}

fn ends_with<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    match arguments {
        [Value::String(text), Value::String(part)] => Ok(Value::Bool(text.ends_with(&**part))),
        _ => Err(Error::no_such_overload()),
    }
}

/// Returns the byte offset of the character at `index`, or `None` if that is past the end.
fn byte_of(text: &str, index: i64) -> Option<usize> {
    let index = usize::try_from(index).ok()?;
    if text.is_ascii() {
        return (index <= text.len()).then_some(index);
    }
    let positions = text.char_indices().map(|(byte, _)| byte);
    positions.chain([text.len()]).nth(index)
}

fn out_of_range(index: i64) -> Error {
    format!("index out of range: {index}").into()
}

fn position(text: &str, index: i64) -> Result<usize, Error> {
    byte_of(text, index).ok_or_else(|| out_of_range(index))
}

/// Returns a substring, which stays borrowed if `text` is borrowed.
fn part<'v>(text: &Text<'v>, range: std::ops::Range<usize>) -> Value<'v> {
    match text {
        Text::Borrowed(text) => Value::text(&text[range]),
        Text::Shared(text) => Value::text(text[range].to_owned()),
    }
}

fn char_at<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let [Value::String(text), Value::Int(index)] = arguments else {
        return Err(Error::no_such_overload());
    };
    tracker.step(text.len() / 8)?;
    let start = position(text, *index)?;
    let length = text[start..].chars().next().map_or(0, char::len_utf8);
    Ok(part(text, start..start + length))
}

fn lower<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let [Value::String(text)] = arguments else {
        return Err(Error::no_such_overload());
    };
    tracker.text(text.len())?;
    Ok(Value::text(text.to_ascii_lowercase()))
}

fn upper<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let [Value::String(text)] = arguments else {
        return Err(Error::no_such_overload());
    };
    tracker.text(text.len())?;
    Ok(Value::text(text.to_ascii_uppercase()))
}

fn trim<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let [Value::String(text)] = arguments else {
        return Err(Error::no_such_overload());
    };
    let start = text.len() - text.trim_start().len();
    Ok(part(text, start..start + text.trim().len()))
}

fn substring<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let (text, start, end) = match arguments {
        [Value::String(text), Value::Int(start)] => (text, *start, None),
        [Value::String(text), Value::Int(start), Value::Int(end)] => (text, *start, Some(*end)),
        _ => return Err(Error::no_such_overload()),
    };
    tracker.text(text.len())?;
    if let Some(end) = end
        && start > end
    {
        return Err(format!("invalid substring range. start: {start}, end: {end}").into());
    }
    let first = position(text, start)?;
    let last = end.map_or(Ok(text.len()), |end| position(text, end))?;
    Ok(part(text, first..last))
}

/// Implements `indexOf`: returns the first position of `part` at or after `from`.
pub(super) fn index_of(text: &str, part: &str, from: i64) -> Result<i64, Error> {
    if part.is_empty() {
        return Ok(from);
    }
    if from < 0 {
        return Err(out_of_range(from));
    }
    let Some(start) = byte_of(text, from) else {
        return Ok(-1);
    };
    Ok(match text[start..].find(part) {
        Some(byte) => characters(&text[..start + byte]) as i64,
        None => -1,
    })
}

/// Implements CEL's `lastIndexOf`. Returns the character index of the last occurrence of `part` in `text` that begins at or before `from`,
/// or -1 if there is none.
pub(super) fn last_index_of(text: &str, part: &str, from: Option<i64>) -> Result<i64, Error> {
    let length = characters(text) as i64;
    if part.is_empty() {
        return Ok(from.unwrap_or(length));
    }
    if text.len() < part.len() && from.is_none() {
        return Ok(-1);
    }
    let from = from.unwrap_or(length - 1);
    if from < 0 {
        return Err(out_of_range(from));
    }
    if from >= length {
        return Ok(-1);
    }
    let start = byte_of(text, from).unwrap_or(text.len());
    let end = (start + part.len()).min(text.len());
    // The found part may begin at `from`, and ends where a character does.
    let end = (0..=end).rev().find(|end| text.is_char_boundary(*end));
    Ok(match text[..end.unwrap_or(0)].rfind(part) {
        Some(byte) => characters(&text[..byte]) as i64,
        None => -1,
    })
}

fn replace<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let (text, old, new, count) = match arguments {
        [Value::String(text), Value::String(old), Value::String(new)] => (text, old, new, -1),
        [Value::String(text), Value::String(old), Value::String(new), Value::Int(count)] => (text, old, new, *count),
        _ => return Err(Error::no_such_overload()),
    };
    let most = usize::try_from(count).unwrap_or(usize::MAX);
    let found = text.matches(&**old).take(most).count();
    tracker.text(text.len() + found.saturating_mul(new.len()))?;
    Ok(Value::text(text.replacen(&**old, new, most)))
}

fn split<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let (text, separator, count) = match arguments {
        [Value::String(text), Value::String(separator)] => (text, separator, -1),
        [Value::String(text), Value::String(separator), Value::Int(count)] => (text, separator, *count),
        _ => return Err(Error::no_such_overload()),
    };
    let most = usize::try_from(count).unwrap_or(usize::MAX);
    if most == 0 {
        return Ok(Value::list(Vec::new()));
    }
    let mut values = Vec::new();
    let mut start = 0;
    while values.len() + 1 < most {
        let rest = &text[start..];
        // Without a separator, characters are taken apart.
        let (end, next) = if separator.is_empty() {
            match rest.chars().next().map(char::len_utf8) {
                Some(length) if length < rest.len() => (start + length, start + length),
                _ => break,
            }
        } else {
            match rest.find(&**separator) {
                Some(byte) => (start + byte, start + byte + separator.len()),
                None => break,
            }
        };
        tracker.step(4)?;
        values.push(part(text, start..end));
        start = next;
    }
    if start < text.len() || !separator.is_empty() {
        values.push(part(text, start..text.len()));
    }
    Ok(Value::list(values))
}

fn join<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let (list, separator): (&List<'v>, &str) = match arguments {
        [Value::List(list)] => (list, ""),
        [Value::List(list), Value::String(separator)] => (list, separator),
        _ => return Err(Error::no_such_overload()),
    };
    let mut joined = String::new();
    for (index, value) in list.iter().enumerate() {
        let value = value?;
        let Value::String(text) = &value else {
            let shown = crate::value::display(&value).unwrap_or_default();
            return Err(format!("join: invalid input: {shown}").into());
        };
        tracker.text(joined.len() + separator.len() + text.len())?;
        if index > 0 {
            joined.push_str(separator);
        }
        joined.push_str(text);
    }
    Ok(Value::text(joined))
}

fn quote<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let [Value::String(text)] = arguments else {
        return Err(Error::no_such_overload());
    };
    tracker.text(text.len() * 2)?;
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');
    for character in text.chars() {
        match character {
            '\u{7}' => quoted.push_str("\\a"),
            '\u{8}' => quoted.push_str("\\b"),
            '\u{c}' => quoted.push_str("\\f"),
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            '\t' => quoted.push_str("\\t"),
            '\u{b}' => quoted.push_str("\\v"),
            '\\' => quoted.push_str("\\\\"),
            '"' => quoted.push_str("\\\""),
            character => quoted.push(character),
        }
    }
    quoted.push('"');
    Ok(Value::text(quoted))
}

fn escape_key<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let [Value::String(key)] = arguments else {
        return Err(Error::no_such_overload());
    };
    tracker.text(key.len() * 2)?;
    Ok(Value::text(key.replace('~', "~0").replace('/', "~1")))
}
