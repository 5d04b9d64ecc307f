//! The syntax of cron schedules.

use jiff::SignedDuration;
use jiff::tz::TimeZone;

use super::{Field, Fields, Rule};
use crate::duration::{DurationError, parse_duration};
use crate::go_quote;

const MONTHS: [&str; 12] = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const DAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];

/// The reason why a text is not a valid cron schedule.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum ScheduleError {
    #[error("empty spec string")]
    Empty,
    /// The cron schedule consists of only a time zone prefix. Upstream's parser panics on that, and its API server returns the panic's text
    /// as the error.
    #[error("invalid schedule format: runtime error: slice bounds out of range [:-1]")]
    ZoneAlone,
    #[error("provided bad location {0}: unknown time zone {0}")]
    Zone(String),
    #[error("expected exactly 5 fields, found {}: [{}]", .0.len(), .0.join(" "))]
    FieldCount(Vec<String>),
    #[error("failed to parse int from {0}: strconv.Atoi: parsing {quoted}: {1}", quoted = go_quote(.0))]
    Number(String, &'static str),
    #[error("negative number ({0}) not allowed: {1}")]
    Negative(i64, String),
    #[error("too many hyphens: {0}")]
    Hyphens(String),
    #[error("too many slashes: {0}")]
    Slashes(String),
    #[error("beginning of range ({0}) below minimum ({1}): {2}")]
    BelowMinimum(i64, i64, String),
    #[error("end of range ({0}) above maximum ({1}): {2}")]
    AboveMaximum(i64, i64, String),
    #[error("beginning of range ({0}) beyond end of range ({1}): {2}")]
    Backwards(i64, i64, String),
    #[error("step of range should be a positive number: {0}")]
    Step(String),
    #[error("unrecognized descriptor: {0}")]
    Descriptor(String),
    #[error("failed to parse duration {0}: {1}")]
    Duration(String, DurationError),
}

struct Bounds {
    lowest: i64,
    highest: i64,
    /// The names that a cron field accepts in place of numbers, in order. The first name stands for the value `lowest`.
    names: &'static [&'static str],
}

/// Returns whether `name` is exactly the name of a time zone that upstream accepts through Go's time package, including `Local`.
pub fn is_time_zone(name: &str) -> bool {
    name == "Local" || named_zone(name).is_some()
}

fn named_zone(name: &str) -> Option<TimeZone> {
    // jiff finds names in any case.
    let zone = TimeZone::get(name).ok();
    zone.filter(|zone| zone.iana_name() == Some(name))
}

/// Splits a leading `TZ=` or `CRON_TZ=` off a schedule, and returns the time zone and the rest of the text. Without such a prefix, the time
/// zone is `local`.
pub(super) fn zone(text: &str, local: TimeZone) -> Result<(TimeZone, &str), ScheduleError> {
    let Some(zoned) = text.strip_prefix("TZ=").or(text.strip_prefix("CRON_TZ=")) else {
        return Ok((local, text));
    };
    let (name, rest) = zoned.split_once(' ').ok_or(ScheduleError::ZoneAlone)?;
    let zone = match name {
        "" => TimeZone::UTC,
        "Local" => local,
        name => named_zone(name).ok_or_else(|| ScheduleError::Zone(name.into()))?,
    };
    Ok((zone, rest.trim()))
}

pub(super) fn rule(text: &str) -> Result<Rule, ScheduleError> {
    if let Some(duration) = text.strip_prefix("@every ") {
        let pause = parse_duration(duration);
        let pause = pause.map_err(|error| ScheduleError::Duration(text.into(), error))?;
        let seconds = pause.as_secs().max(1);
        return Ok(Rule::Every(SignedDuration::from_secs(seconds)));
    }
    let text = match text {
        "@yearly" | "@annually" => "0 0 1 1 *",
        "@monthly" => "0 0 1 * *",
        "@weekly" => "0 0 * * 0",
        "@daily" | "@midnight" => "0 0 * * *",
        "@hourly" => "0 * * * *",
        text if text.starts_with('@') => return Err(ScheduleError::Descriptor(text.into())),
        text => text,
    };
    let parts: Vec<&str> = text.split_whitespace().collect();
    let [minute, hour, day, month, weekday] = parts[..] else {
        let parts = parts.into_iter().map(str::to_owned);
        return Err(ScheduleError::FieldCount(parts.collect()));
    };
    Ok(Rule::Fields(Fields {
        minute: field(minute, 0, 59, &[])?,
        hour: field(hour, 0, 23, &[])?,
        day: field(day, 1, 31, &[])?,
        month: field(month, 1, 12, &MONTHS)?,
        weekday: field(weekday, 0, 6, &DAYS)?,
    }))
}

/// Parses a cron field, which is a comma-separated list of ranges.
fn field(text: &str, lowest: i64, highest: i64, names: &'static [&'static str]) -> Result<Field, ScheduleError> {
    let bounds = Bounds { lowest, highest, names };
    let mut field = Field::default();
    for part in text.split(',').filter(|part| !part.is_empty()) {
        let range = range(part, &bounds)?;
        field.bits |= range.bits;
        field.star |= range.star;
    }
    Ok(field)
}

/// Parses one range of a cron field: `*`, `N` or `N-M`, with an optional `/STEP`.
fn range(part: &str, bounds: &Bounds) -> Result<Field, ScheduleError> {
    let Bounds { lowest, highest, .. } = *bounds;
    let pieces: Vec<&str> = part.split('/').collect();
    let ends: Vec<&str> = pieces[0].split('-').collect();
    let star = matches!(ends[0], "*" | "?");
    let start = if star { lowest } else { value(ends[0], bounds)? };
    let end = match ends[..] {
        _ if star => highest,
        [_] if pieces.len() == 1 => start,
        [_] => highest,
        [_, last] => value(last, bounds)?,
        _ => return Err(ScheduleError::Hyphens(part.into())),
    };
    let step = match pieces[..] {
        [_] => 1,
        [_, step] => number(step)?,
        _ => return Err(ScheduleError::Slashes(part.into())),
    };
    if start < lowest {
        return Err(ScheduleError::BelowMinimum(start, lowest, part.into()));
    }
    if end > highest {
        return Err(ScheduleError::AboveMaximum(end, highest, part.into()));
    }
    if start > end {
        return Err(ScheduleError::Backwards(start, end, part.into()));
    }
    if step == 0 {
        return Err(ScheduleError::Step(part.into()));
    }
    let values = (start..=end).filter(|value| (value - start) % step == 0);
    Ok(Field {
        bits: values.fold(0, |bits, value| bits | (1_u64 << value)),
        // A star with a step restricts.
        star: star && step == 1,
    })
}

/// Parses one value of a cron field, given as a number or a name.
fn value(text: &str, bounds: &Bounds) -> Result<i64, ScheduleError> {
    let lower = text.to_lowercase();
    let mut named = (bounds.lowest..).zip(bounds.names);
    match named.find(|(_, name)| **name == lower) {
        Some((value, _)) => Ok(value),
        None => number(text),
    }
}

fn number(text: &str) -> Result<i64, ScheduleError> {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    let is_number = !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit());
    match text.parse::<i64>() {
        Ok(number) if number < 0 => Err(ScheduleError::Negative(number, text.into())),
        Ok(number) => Ok(number),
        Err(_) if is_number => Err(ScheduleError::Number(text.into(), "value out of range")),
        Err(_) => Err(ScheduleError::Number(text.into(), "invalid syntax")),
    }
}
