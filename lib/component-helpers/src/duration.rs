//! Parses and formats durations as Go's `time` package does, with the same error messages. Also parses OpenAPI's `format: duration`.

use jiff::SignedDuration;

use crate::go_quote;

/// The units of a Go duration, each with its length in nanoseconds.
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
const SECOND: u128 = 1_000_000_000;
/// How many digits after the decimal point are read when a duration is parsed. Further digits amount to less than a nanosecond in every
/// unit.
const FRACTION_DIGITS: usize = 18;

/// The reason why a text is not a valid duration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    #[error("time: invalid duration {}", go_quote(.0))]
    Invalid(String),
    #[error("time: missing unit in duration {}", go_quote(.0))]
    MissingUnit(String),
    #[error("time: unknown unit {} in duration {}", go_quote(.unit), go_quote(.text))]
    UnknownUnit { unit: String, text: String },
}

/// Parses a Go duration such as `1h30m`, `-1.5s` or `0`, up to about 292 years.
///
/// # Errors
///
/// Fails if the text is not such a duration.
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

/// Parses a Go duration that may begin with whole days: `7d`, `1d12h`. It is for Xebec's own settings, not for upstream's.
///
/// # Errors
///
/// Fails if the text is not such a duration.
pub fn parse_duration_with_days(text: &str) -> Result<SignedDuration, DurationError> {
    let (days, rest) = digits(text);
    let hours = days.parse::<u32>().ok().map(|days| u64::from(days) * 24);
    match hours.zip(rest.strip_prefix('d')) {
        Some((hours, rest)) => {
            parse_duration(&format!("{hours}h{rest}")).map_err(|_| DurationError::Invalid(text.into()))
        }
        None => parse_duration(text),
    }
}

/// Formats a `metav1.Duration` as Go writes it: `1m15.5s`, `250ms`, `0s`.
pub fn format_duration(duration: SignedDuration) -> String {
    const SMALL: [(u128, &str); 3] = [(1_000_000, "ms"), (1000, "µs"), (1, "ns")];
    let nanos = duration.as_nanos().unsigned_abs();
    let sign = if duration.is_negative() { "-" } else { "" };
    let in_unit = |nanos: u128, unit: u128| {
        let digits = unit.ilog10() as usize;
        let text = format!("{}.{:0digits$}", nanos / unit, nanos % unit);
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    };
    let unit = SMALL.iter().find(|(unit, _)| nanos >= *unit);
    if let Some((unit, name)) = unit.filter(|_| nanos < SECOND) {
        return format!("{sign}{}{name}", in_unit(nanos, *unit));
    }
    let minutes = nanos / (60 * SECOND);
    let seconds = in_unit(nanos % (60 * SECOND), SECOND);
    match (minutes / 60, minutes % 60) {
        (0, 0) => format!("{sign}{seconds}s"),
        (0, minutes) => format!("{sign}{minutes}m{seconds}s"),
        (hours, minutes) => format!("{sign}{hours}h{minutes}m{seconds}s"),
    }
}

/// Parses a duration in any form that OpenAPI's `format: duration` allows: the syntax of Go's `time.ParseDuration`, or numbers followed by
/// a unit anywhere in the text (`1 hour`, `P1D`).
pub fn parse_strfmt_duration(text: &str) -> Option<SignedDuration> {
    if let Ok(duration) = parse_duration(text) {
        return Some(duration);
    }
    let mut total = None;
    let mut rest = text;
    while let Some(start) = rest.find(|c: char| c.is_ascii_digit()) {
        let (count, after) = digits(&rest[start..]);
        let after = after.trim_start_matches(|c: char| c.is_ascii_whitespace());
        let end = after.find(|c: char| !c.is_ascii_alphabetic() && c != 'µ');
        let (unit, after) = after.split_at(end.unwrap_or(after.len()));
        rest = after;
        if unit.is_empty() {
            continue;
        }
        let count: i64 = count.parse().ok()?;
        if let Some(scale) = strfmt_scale(&unit.to_lowercase()) {
            let nanos = count.saturating_mul(scale);
            total = Some(nanos.saturating_add(total.unwrap_or(0)));
        }
    }
    total.map(SignedDuration::from_nanos)
}

/// Returns the length of a time unit in nanoseconds. `unit` must be a known abbreviation such as `ms`, or begin with a unit's name such as
/// `milli`. Returns `None` otherwise.
fn strfmt_scale(unit: &str) -> Option<i64> {
    const HOUR: i64 = 3_600_000_000_000;
    const NAMES: [(&[&str], &str, i64); 8] = [
        (&["ns"], "nano", 1),
        (&["us", "µs"], "micro", 1_000),
        (&["ms"], "milli", 1_000_000),
        (&["s"], "sec", 1_000_000_000),
        (&["m"], "min", 60_000_000_000),
        (&["h", "hr"], "hour", HOUR),
        (&["d"], "day", 24 * HOUR),
        (&["w", "wk"], "week", 7 * 24 * HOUR),
    ];
    let mut names = NAMES.iter();
    let found = names.find(|(short, word, _)| short.contains(&unit) || unit.starts_with(word));
    found.map(|(.., scale)| *scale)
}

/// Splits a text into its leading digits and the rest.
fn digits(text: &str) -> (&str, &str) {
    text.split_at(text.bytes().take_while(u8::is_ascii_digit).count())
}

fn scale(unit: &str, text: &str) -> Result<i128, DurationError> {
    match UNITS.iter().find(|(name, _)| *name == unit) {
        Some((_, scale)) => Ok(*scale),
        None if unit.is_empty() => Err(DurationError::MissingUnit(text.into())),
        None => Err(DurationError::UnknownUnit { unit: unit.into(), text: text.into() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_or_rejected_as_go_does() {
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

    #[test]
    fn durations_are_formatted_like_go_duration_strings() {
        for (nanos, expected) in [
            (0, "0s"),
            (7, "7ns"),
            (1_500, "1.5µs"),
            (250_000_000, "250ms"),
            (15_012_000_000, "15.012s"),
            (20_000_000_000, "20s"),
            (60_000_000_000, "1m0s"),
            (-3_725_500_000_000, "-1h2m5.5s"),
        ] {
            let duration = SignedDuration::from_nanos(nanos);
            assert_eq!(format_duration(duration), expected);
            assert_eq!(parse_duration(expected), Ok(duration));
        }
    }

    #[test]
    fn durations_are_exact_to_the_nanosecond() {
        for (text, nanoseconds) in [
            ("0", Some(0)),
            ("90m", Some(5_400_000_000_000)),
            ("1h0.5s", Some(3_600_500_000_000)),
            ("-1.5us", Some(-1_500)),
            (".5ms", Some(500_000)),
            ("-9223372036854775808ns", Some(i64::MIN)),
            ("9223372036854775808ns", None),
            ("1d", None),
            ("s", None),
            ("", None),
            ("1", None),
            ("100000000h", None),
        ] {
            let expected = nanoseconds.map(SignedDuration::from_nanos);
            assert_eq!(parse_duration(text).ok(), expected, "{text}");
        }
    }

    #[test]
    fn openapi_duration_format_accepts_units_as_words() {
        for (text, seconds) in [
            ("1.5h", Some(5400)),
            ("1 Hour", Some(3600)),
            ("2 days 3h", Some(183_600)),
            ("P1D", Some(86_400)),
            ("1s 99999999999999999999", Some(1)),
            ("99999999999999999999s", None),
            ("hour", None),
            ("1 x", None),
        ] {
            let found = parse_strfmt_duration(text).map(|d| d.as_secs());
            assert_eq!(found, seconds, "{text}");
        }
    }
}
