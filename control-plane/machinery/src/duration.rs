//! Durations as Go's `time.ParseDuration` reads them, with its error texts.

use jiff::SignedDuration;

use crate::status::go_quote;

/// Nanoseconds in each unit.
const UNITS: [(&str, i128); 8] = [
    ("ns", 1),
    ("us", 1_000),
    ("µs", 1_000),
    ("μs", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
];
/// Further digits of a fraction are less than a nanosecond in every unit.
const FRACTION_DIGITS: usize = 18;

/// Why a text is no duration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    #[error("time: invalid duration {}", go_quote(.0))]
    Invalid(String),
    #[error("time: missing unit in duration {}", go_quote(.0))]
    MissingUnit(String),
    #[error("time: unknown unit {} in duration {}", go_quote(.unit), go_quote(.text))]
    UnknownUnit { unit: String, text: String },
}

/// Reads `1h30m`, `-1.5s` or `0`, up to about 292 years.
///
/// # Errors
/// For anything else.
pub fn parse_duration(text: &str) -> Result<SignedDuration, DurationError> {
    let invalid = || DurationError::Invalid(text.into());
    let sign = if text.starts_with('-') { -1 } else { 1 };
    let mut rest = text.strip_prefix(['+', '-']).unwrap_or(text);
    match rest {
        "0" => return Ok(SignedDuration::ZERO),
        "" => return Err(invalid()),
        _ => {}
    }
    let mut total = 0_i64;
    while !rest.is_empty() {
        let (whole, after) = digits(rest);
        let (fraction, after) = after.strip_prefix('.').map_or(("", after), digits);
        if whole.is_empty() && fraction.is_empty() {
            return Err(invalid());
        }
        let end = after.find(|c: char| c == '.' || c.is_ascii_digit());
        let (unit, after) = after.split_at(end.unwrap_or(after.len()));
        let scale = scale(unit, text)?;
        let number = |digits: &str| match digits {
            "" => Ok(0),
            digits => digits.parse::<u64>().map(i128::from).map_err(|_| invalid()),
        };
        let fraction = &fraction[..fraction.len().min(FRACTION_DIGITS)];
        let divisor = fraction.bytes().fold(1, |divisor, _| divisor * 10);
        let nanos = number(whole)? * scale + number(fraction)? * scale / divisor;
        total = i64::try_from(i128::from(total) + sign * nanos).map_err(|_| invalid())?;
        rest = after;
    }
    Ok(SignedDuration::from_nanos(total))
}

/// The leading digits, and the rest.
fn digits(text: &str) -> (&str, &str) {
    text.split_at(text.bytes().take_while(u8::is_ascii_digit).count())
}

fn scale(unit: &str, text: &str) -> Result<i128, DurationError> {
    match UNITS.iter().find(|(name, _)| *name == unit) {
        Some((_, scale)) => Ok(*scale),
        None if unit.is_empty() => Err(DurationError::MissingUnit(text.into())),
        None => Err(DurationError::UnknownUnit {
            unit: unit.into(),
            text: text.into(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::format_duration;

    #[test]
    fn durations_are_read_or_refused_as_go_does() {
        for (text, expect) in [
            ("0", "0s"),
            ("1.5h", "1h30m0s"),
            ("-.5s", "-500ms"),
            ("+1m1500ms", "1m1.5s"),
            ("", r#"time: invalid duration """#),
            (".s", r#"time: invalid duration ".s""#),
            ("3000000h", r#"time: invalid duration "3000000h""#),
            ("3", r#"time: missing unit in duration "3""#),
            ("1d", r#"time: unknown unit "d" in duration "1d""#),
        ] {
            let read = parse_duration(text).map_or_else(|e| e.to_string(), format_duration);
            assert_eq!(read, expect);
        }
    }
}
