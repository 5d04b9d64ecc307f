//! Timestamps and durations, in the text formats that Go parses and prints.

use std::fmt;
use std::sync::LazyLock;

use jiff::SignedDuration;
use jiff::civil::DateTime;
use jiff::tz::TimeZoneDatabase;

use crate::error::Error;

/// The first and the last second that a timestamp can have: the years 1 to 9999.
const SECONDS: std::ops::RangeInclusive<i64> = -62_135_596_800..=253_402_300_799;
const SECOND: i128 = 1_000_000_000;
const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// The time zone database that is bundled in the binary.
static ZONES: LazyLock<TimeZoneDatabase> = LazyLock::new(TimeZoneDatabase::bundled);

/// A point in time, with the offset that it was written with.
#[derive(Clone, Copy, Debug)]
pub struct Timestamp {
    seconds: i64,
    nanoseconds: u32,
    /// The UTC offset, in seconds east of Greenwich.
    offset: i32,
}

impl Timestamp {
    pub(crate) fn from_seconds(seconds: i64) -> Result<Timestamp, Error> {
        Timestamp::checked(i128::from(seconds) * SECOND, 0)
    }

    fn checked(nanoseconds: i128, offset: i32) -> Result<Timestamp, Error> {
        let seconds = nanoseconds.div_euclid(SECOND);
        match i64::try_from(seconds) {
            Ok(seconds) if SECONDS.contains(&seconds) => {
                Ok(Timestamp { seconds, nanoseconds: nanoseconds.rem_euclid(SECOND) as u32, offset })
            }
            _ => Err("timestamp overflow".into()),
        }
    }

    /// Reads RFC 3339.
    pub(crate) fn parse(text: &str) -> Option<Timestamp> {
        let (date, rest) = text.split_at_checked(10)?;
        let time = rest.strip_prefix(['T', 't'])?;
        let zone = time.find(['Z', 'z', '+', '-'])?;
        let (time, zone) = time.split_at(zone);
        let offset = match zone {
            "Z" | "z" => 0,
            _ => {
                let (hours, minutes) = zone[1..].split_once(':')?;
                let seconds = number(hours, 2)? * 3600 + number(minutes, 2)? * 60;
                if zone.starts_with('-') { -seconds } else { seconds }
            }
        };
        let (time, fraction) = time.split_once('.').unwrap_or((time, "0"));
        if fraction.is_empty() || !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        let nanoseconds = format!("{fraction:0<9}")[..9].parse::<i32>().ok()?;
        let mut parts = time.split(':').map(|part| number(part, 2));
        let (hour, minute, second) = (parts.next()??, parts.next()??, parts.next()??);
        if parts.next().is_some() {
            return None;
        }
        let small = |number: i32| i8::try_from(number).ok();
        let time = jiff::civil::Time::new(small(hour)?, small(minute)?, small(second)?, 0).ok()?;
        Timestamp::of_local(parse_day(date)?.to_datetime(time), nanoseconds, offset)
    }

    /// Parses a date as the timestamp of its midnight.
    pub(crate) fn parse_date(text: &str) -> Option<Timestamp> {
        Timestamp::of_local(parse_day(text)?.at(0, 0, 0, 0), 0, 0)
    }

    fn of_local(local: DateTime, nanoseconds: i32, offset: i32) -> Option<Timestamp> {
        let seconds = local.duration_since(EPOCH).as_secs() - i64::from(offset);
        let whole = i128::from(seconds) * SECOND + i128::from(nanoseconds);
        Timestamp::checked(whole, offset).ok()
    }

    /// Returns the timestamp as nanoseconds since the Unix epoch.
    pub(crate) fn instant(&self) -> i128 {
        i128::from(self.seconds) * SECOND + i128::from(self.nanoseconds)
    }

    pub(crate) fn same_instant(&self, other: &Timestamp) -> bool {
        self.instant() == other.instant()
    }

    pub(crate) fn seconds(&self) -> i64 {
        self.seconds
    }

    pub(crate) fn plus(&self, duration: i128) -> Result<Timestamp, Error> {
        Timestamp::checked(self.instant() + duration, self.offset)
    }

    pub(crate) fn minus(&self, other: &Timestamp) -> Result<i64, Error> {
        let between = self.instant() - other.instant();
        i64::try_from(between).map_err(|_| "integer overflow".into())
    }

    fn local(&self, offset: i32) -> DateTime {
        let seconds = self.seconds + i64::from(offset);
        EPOCH.saturating_add(SignedDuration::new(seconds, self.nanoseconds as i32))
    }

    /// Date and time of day in a zone, given as a name or as `+02:00`.
    pub(crate) fn in_zone(&self, zone: &str) -> Result<DateTime, Error> {
        if let Some((hours, minutes)) = zone.split_once(':') {
            let whole = |text: &str| {
                let number = text.parse::<i32>().ok();
                let number = number.filter(|number| (-99..100).contains(number));
                number.ok_or_else(|| {
                    Error::from(format!("strconv.Atoi: parsing {}: invalid syntax", api_machinery::go_quote(text)))
                })
            };
            let (hours, minutes) = (whole(hours)?, whole(minutes)?);
            let minutes = if zone.starts_with('-') { -minutes } else { minutes };
            return Ok(self.local(hours * 3600 + minutes * 60));
        }
        if zone.is_empty() || zone == "UTC" {
            return Ok(self.local(0));
        }
        let found = ZONES.get(zone);
        let found = found.map_err(|_| Error::from(format!("unknown time zone {zone}")))?;
        // The library's own timestamps end a day before ours.
        let instant = jiff::Timestamp::from_second(self.seconds).unwrap_or(jiff::Timestamp::MAX);
        Ok(self.local(found.to_offset(instant).seconds()))
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let local = self.local(self.offset);
        let (date, time) = (local.date(), local.time());
        write!(
            f,
            "{:04}-{:02}-{:02}T{:02}:{:02}:{:02}",
            date.year(),
            date.month(),
            date.day(),
            time.hour(),
            time.minute(),
            time.second()
        )?;
        if self.nanoseconds > 0 {
            let fraction = format!("{:09}", self.nanoseconds);
            write!(f, ".{}", fraction.trim_end_matches('0'))?;
        }
        if self.offset == 0 {
            return f.write_str("Z");
        }
        let (sign, minutes) = (if self.offset < 0 { '-' } else { '+' }, self.offset.abs() / 60);
        write!(f, "{sign}{:02}:{:02}", minutes / 60, minutes % 60)
    }
}

/// Parses a number that has exactly `digits` digits.
fn number(text: &str, digits: usize) -> Option<i32> {
    let plain = text.len() == digits && text.bytes().all(|byte| byte.is_ascii_digit());
    plain.then(|| text.parse().ok()).flatten()
}

fn parse_day(text: &str) -> Option<jiff::civil::Date> {
    let mut parts = text.splitn(3, '-');
    let (year, month, day) = (parts.next()?, parts.next()?, parts.next()?);
    jiff::civil::Date::new(
        i16::try_from(number(year, 4)?).ok()?,
        i8::try_from(number(month, 2)?).ok()?,
        i8::try_from(number(day, 2)?).ok()?,
    )
    .ok()
}

/// Parses a duration such as `1h30m`, `-1.5s` or `0` into nanoseconds.
pub(crate) fn parse_duration(text: &str) -> Option<i64> {
    i64::try_from(component_helpers::parse_duration(text).ok()?.as_nanos()).ok()
}

/// Parses a duration into nanoseconds. It accepts every form that an OpenAPI string with `format: duration` may have.
pub(crate) fn parse_worded_duration(text: &str) -> Option<i64> {
    i64::try_from(component_helpers::parse_strfmt_duration(text)?.as_nanos()).ok()
}

/// The text that `string(duration)` gives: seconds, with a fraction where there is one.
pub(crate) fn duration_text(nanoseconds: i64) -> String {
    let (seconds, rest) = (nanoseconds / 1_000_000_000, nanoseconds % 1_000_000_000);
    format!("{}s", seconds as f64 + rest as f64 / 1e9)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamp_is_formatted_with_the_same_utc_offset_that_it_was_parsed_with() {
        for text in [
            "2026-01-02T03:04:05Z",
            "2026-01-02T03:04:05.678+02:00",
            "0001-01-01T00:00:00Z",
            "9999-12-31T23:59:59.999999999Z",
        ] {
            let time = Timestamp::parse(text).expect("is a timestamp");
            assert_eq!(time.to_string(), text);
        }
        for text in ["2026-01-02", "2026-13-01T00:00:00Z", "2026-01-02T25:00:00Z", "x"] {
            assert!(Timestamp::parse(text).is_none(), "{text}");
        }
    }
}
