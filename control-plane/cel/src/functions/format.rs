//! String formatting, as in `'%s is %d'.format([name, count])`: the clauses, the values that each accepts, and their output.

use std::fmt::Write;

use api_machinery::go_quote;

use super::Row;
use crate::cost::CostRule;
use crate::cost_tracker::CostTracker;
use crate::error::Error;
use crate::types::Type;
use crate::value::{List, Map, Value, display, type_name};

pub(super) const ROWS: &[Row] = &[("format", CostRule::Format, format, &["string.(list(dyn)): string"])];

/// The maximum number of digits after the decimal point that a format clause may request.
const MAX_PRECISION: usize = 1000;

/// A part of a format string.
enum Piece<'f> {
    Text(&'f str),
    Clause { letter: char, precision: Option<usize> },
}

/// Parses the next piece of a format string. `rest` must not be empty.
fn piece<'f>(rest: &mut &'f str) -> Result<Piece<'f>, String> {
    let Some(clause) = rest.strip_prefix('%') else {
        let end = rest.find('%').unwrap_or(rest.len());
        let (text, after) = rest.split_at(end);
        *rest = after;
        return Ok(Piece::Text(text));
    };
    if let Some(after) = clause.strip_prefix('%') {
        *rest = after;
        return Ok(Piece::Text("%"));
    }
    if clause.is_empty() {
        return Err("unexpected end of string".to_owned());
    }
    let (precision, clause) = match clause.strip_prefix('.') {
        None => (None, clause),
        Some(after) => {
            let digits = after.bytes().take_while(u8::is_ascii_digit).count();
            let wrong = |why: &str| format!("could not parse formatting clause: error while parsing precision: {why}");
            if digits == after.len() {
                return Err(wrong("could not find end of precision specifier"));
            }
            let number = after[..digits].parse::<usize>().ok();
            let number = number.filter(|number| *number <= MAX_PRECISION);
            let number = number.ok_or_else(|| wrong("error while converting precision to integer: invalid syntax"))?;
            (Some(number), &after[digits..])
        }
    };
    let letter = clause.chars().next().unwrap_or('%');
    *rest = &clause[letter.len_utf8()..];
    if !"sdfebxXo".contains(letter) {
        return Err(format!("could not parse formatting clause: unrecognized formatting clause \"{letter}\""));
    }
    Ok(Piece::Clause { letter, precision })
}

fn format<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> Result<Value<'v>, Error> {
    let [Value::String(template), Value::List(values)] = arguments else {
        return Err(Error::no_such_overload());
    };
    let mut out = String::with_capacity(template.len() + 16);
    let (mut rest, mut next) = (&**template, 0);
    while !rest.is_empty() {
        let is_clause = rest.starts_with('%') && !rest.starts_with("%%");
        let value = match values.get(next) {
            Some(value) if is_clause => value?,
            None if is_clause => return Err(format!("index {next} out of range").into()),
            _ => Value::Null,
        };
        match piece(&mut rest)? {
            Piece::Text(text) => out.push_str(text),
            Piece::Clause { letter, precision } => {
                next += 1;
                clause(&mut out, &value, letter, precision, tracker).map_err(|error| wrapped(&error))?;
            }
        }
        tracker.text(out.len())?;
    }
    Ok(Value::text(out))
}

fn wrapped(error: &Error) -> Error {
    Error::new(error.kind(), format!("error during formatting: {error}"))
}

/// Returns the error message for a format clause that does not support the type `kind`.
fn unsupported_clause(letter: char, kind: &str) -> String {
    let takes = match letter {
        'd' => "decimal clause can only be used on integers",
        'f' => "fixed-point clause can only be used on doubles",
        'e' => "scientific clause can only be used on doubles",
        'b' => "only integers and bools can be formatted as binary",
        'x' | 'X' => "only integers, byte buffers, and strings can be formatted as hex",
        'o' => "octal clause can only be used on integers",
        _ => {
            "string clause can only be used on strings, bools, bytes, ints, doubles, maps, lists, types, durations, and timestamps"
        }
    };
    format!("{takes}, was given {kind}")
}

fn clause(
    out: &mut String,
    value: &Value<'_>,
    letter: char,
    precision: Option<usize>,
    tracker: &mut CostTracker,
) -> Result<(), Error> {
    let precision = precision.unwrap_or(6);
    let upper = letter == 'X';
    let written = match (letter, value) {
        ('s', value) => return plain(out, value, tracker),
        ('d' | 'b' | 'x' | 'X' | 'o', Value::Int(number)) => {
            // Negative numbers have a sign, not two's complement.
            if *number < 0 {
                out.push('-');
            }
            whole(out, letter, number.unsigned_abs())
        }
        ('d' | 'b' | 'x' | 'X' | 'o', Value::Uint(number)) => whole(out, letter, *number),
        ('b', Value::Bool(value)) => write!(out, "{}", u8::from(*value)),
        ('x' | 'X', Value::String(text)) => hex(out, text.as_bytes(), upper),
        ('x' | 'X', Value::Bytes(bytes)) => hex(out, bytes, upper),
        ('f' | 'e', value) => {
            let number = match value {
                Value::Double(number) => *number,
                Value::String(text) if **text == *"NaN" => f64::NAN,
                Value::String(text) if **text == *"Infinity" => f64::INFINITY,
                Value::String(text) if **text == *"-Infinity" => f64::NEG_INFINITY,
                _ => return Err(unsupported_clause(letter, &type_name(value)).into()),
            };
            number_in_english(out, number, letter == 'e', precision)
        }
        _ => return Err(unsupported_clause(letter, &type_name(value)).into()),
    };
    written.expect("a text can be written to");
    Ok(())
}

fn whole(out: &mut String, letter: char, number: u64) -> std::fmt::Result {
    match letter {
        'b' => write!(out, "{number:b}"),
        'x' => write!(out, "{number:x}"),
        'X' => write!(out, "{number:X}"),
        'o' => write!(out, "{number:o}"),
        _ => write!(out, "{number}"),
    }
}

fn hex(out: &mut String, bytes: &[u8], upper: bool) -> std::fmt::Result {
    bytes.iter().try_for_each(|byte| if upper { write!(out, "{byte:02X}") } else { write!(out, "{byte:02x}") })
}

/// Formats a number as upstream does in the English locale: with thousands separators, and in scientific notation with `×10` and a
/// superscript exponent.
fn number_in_english(out: &mut String, number: f64, scientific: bool, precision: usize) -> std::fmt::Result {
    if number.is_nan() {
        return out.write_str("NaN");
    }
    if number.is_infinite() {
        return out.write_str(if number > 0.0 { "∞" } else { "-∞" });
    }
    if scientific {
        let text = format!("{number:.precision$e}");
        let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
        write!(out, "{digits}×10")?;
        let (sign, exponent) = match exponent.strip_prefix('-') {
            Some(exponent) => ("⁻", exponent),
            None => ("", exponent),
        };
        out.push_str(sign);
        for digit in format!("{exponent:0>2}").bytes() {
            out.push(['⁰', '¹', '²', '³', '⁴', '⁵', '⁶', '⁷', '⁸', '⁹'][usize::from(digit - b'0')]);
        }
        return Ok(());
    }
    let text = format!("{number:.precision$}");
    let (sign, text) = match text.strip_prefix('-') {
        Some(text) => ("-", text),
        None => ("", text.as_str()),
    };
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    out.push_str(sign);
    for (index, digit) in whole.chars().enumerate() {
        if index > 0 && (whole.len() - index) % 3 == 0 {
            out.push(',');
        }
        out.push(digit);
    }
    if !fraction.is_empty() {
        write!(out, ".{fraction}")?;
    }
    Ok(())
}

/// Formats a value for `%s` in the CEL function `format`.
fn plain(out: &mut String, value: &Value<'_>, tracker: &mut CostTracker) -> Result<(), Error> {
    match value {
        Value::List(list) => listed(out, list, tracker),
        Value::Map(map) => mapped(out, map, tracker),
        Value::Library(_) | Value::Optional(_) | Value::Message(_) | Value::Variables | Value::Unknown(_) => {
            Err(unsupported_clause('s', &type_name(value)).into())
        }
        _ => {
            tracker.text(out.len())?;
            out.push_str(&display(value)?);
            Ok(())
        }
    }
}

/// Formats a value inside a list or a map, in the syntax of a CEL literal.
fn literal(out: &mut String, value: &Value<'_>, tracker: &mut CostTracker) -> Result<(), Error> {
    tracker.step(4)?;
    tracker.text(out.len() / 64)?;
    match value {
        Value::String(text) => out.push_str(&go_quote(text)),
        Value::Bytes(bytes) => {
            out.push('b');
            out.push_str(&go_quote(&String::from_utf8_lossy(bytes)));
        }
        Value::Double(number) if number.is_finite() => {
            write!(out, "{number:.6}").expect("a text can be written to");
        }
        Value::Double(_) => out.push_str(&go_quote(&display(value)?)),
        Value::Duration(_) => {
            write!(out, "duration(\"{}\")", display(value)?).expect("a text can be written to");
        }
        Value::Timestamp(_) => {
            write!(out, "timestamp(\"{}\")", display(value)?).expect("a text can be written to");
        }
        Value::Library(_) | Value::Optional(_) | Value::Message(_) => {
            return Err(format!("no formatting function for {}", &*type_name(value)).into());
        }
        _ => plain(out, value, tracker)?,
    }
    if out.len() > 10 << 20 {
        return tracker.text(usize::MAX);
    }
    Ok(())
}

fn listed(out: &mut String, list: &List<'_>, tracker: &mut CostTracker) -> Result<(), Error> {
    out.push('[');
    for (index, value) in list.iter().enumerate() {
        if index > 0 {
            out.push_str(", ");
        }
        literal(out, &value?, tracker)?;
    }
    out.push(']');
    Ok(())
}

fn mapped(out: &mut String, map: &Map<'_>, tracker: &mut CostTracker) -> Result<(), Error> {
    let mut entries = Vec::new();
    for key in map.keys() {
        if let Some(value) = map.get(&key)? {
            let mut shown = String::new();
            literal(&mut shown, &key, tracker)?;
            entries.push((shown, value));
        }
    }
    entries.sort_by(|(a, _), (b, _)| a.cmp(b));
    out.push('{');
    for (index, (key, value)) in entries.iter().enumerate() {
        if index > 0 {
            out.push_str(", ");
        }
        out.push_str(key);
        out.push(':');
        literal(out, value, tracker)?;
    }
    out.push('}');
    Ok(())
}

/// Validates a format string against the types of its arguments. The error includes the index of the offending argument, if there is one.
pub(crate) fn check_format(template: &str, types: &[&Type<'_>]) -> Result<(), (Option<usize>, String)> {
    let (mut rest, mut next) = (template, 0);
    while !rest.is_empty() {
        if rest.starts_with('%') && !rest.starts_with("%%") && next >= types.len() {
            return Err((None, format!("index {next} out of range")));
        }
        let Piece::Clause { letter, .. } = piece(&mut rest).map_err(|error| (None, error))? else {
            continue;
        };
        let kind = types[next];
        let fits = match letter {
            'd' | 'o' => matches!(kind, Type::Int | Type::Uint),
            'f' | 'e' => matches!(kind, Type::Double | Type::String),
            'b' => matches!(kind, Type::Int | Type::Uint | Type::Bool),
            'x' | 'X' => matches!(kind, Type::Int | Type::Uint | Type::String | Type::Bytes),
            _ => !matches!(kind, Type::Library(_) | Type::Object(_) | Type::Optional(_)),
        };
        if !fits && !kind.is_dyn() {
            let name = match kind {
                Type::List(_) => "list".to_owned(),
                Type::Map(_) => "map".to_owned(),
                Type::Optional(_) => "optional_type".to_owned(),
                kind => kind.to_string(),
            };
            let error = format!("error during formatting: {}", unsupported_clause(letter, &name));
            return Err((Some(next), error));
        }
        next += 1;
    }
    if types.len() > next {
        let error = format!("too many arguments supplied to string.format (expected {next}, got {})", types.len());
        return Err((None, error));
    }
    Ok(())
}
