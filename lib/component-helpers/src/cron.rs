//! Cron schedules, shared by CronJobs' validation, their controller and scheduled snapshots. It follows `robfig/cron`, which upstream uses,
//! including its error texts. Time zones are looked up by name, and no clock is read.
//!
//! If both day of month and day of week are restricted, either may match. A time that a clock change skips never occurs, and a time that it
//! repeats occurs twice.
//!
//! Upstream: `vendor/github.com/robfig/cron/v3`.

mod parse;

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

pub use parse::{ScheduleError, is_time_zone};

/// The number of years searched for a schedule's next time. A schedule without a time in that span has none at all.
const HORIZON_YEARS: i16 = 5;

/// One field of a cron schedule: its allowed values as a bit set, and whether it was `*`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Field {
    bits: u64,
    star: bool,
}

impl Field {
    fn allows(self, value: i8) -> bool {
        u32::try_from(value).is_ok_and(|value| self.bits & (1 << value) != 0)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Fields {
    minute: Field,
    hour: Field,
    day: Field,
    month: Field,
    weekday: Field,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Rule {
    Fields(Fields),
    /// A fixed interval (`@every`), in whole seconds and at least one.
    Every(SignedDuration),
}

/// A schedule in a time zone.
#[derive(Clone, Debug)]
pub struct Schedule {
    rule: Rule,
    zone: TimeZone,
}

impl Schedule {
    /// Parses five cron fields, a descriptor such as `@daily`, or `@every 1h`. `zone` applies unless the text begins with `TZ=NAME` or
    /// `CRON_TZ=NAME`.
    ///
    /// # Errors
    ///
    /// Fails if the text is none of these.
    pub fn parse(text: &str, zone: TimeZone) -> Result<Self, ScheduleError> {
        if text.is_empty() {
            return Err(ScheduleError::Empty);
        }
        let (zone, text) = parse::zone(text, zone)?;
        let rule = parse::rule(text)?;
        Ok(Self { rule, zone })
    }

    pub fn zone(&self) -> &TimeZone {
        &self.zone
    }

    /// Returns the first time after `from` at which the schedule fires, or `None` if it never does, as for the 31st of February.
    pub fn after(&self, from: Timestamp) -> Option<Timestamp> {
        let mut at = Timestamp::from_second(from.as_second()).ok()?;
        let fields = match &self.rule {
            Rule::Every(pause) => return at.checked_add(*pause).ok(),
            // A field of commas alone: not worth a look at every minute.
            Rule::Fields(fields) if fields.minute.bits == 0 => return None,
            Rule::Fields(fields) => fields,
        };
        let start = self.zone.to_datetime(at);
        let mut step = SignedDuration::from_secs(60 - i64::from(start.second()));
        loop {
            at = at.checked_add(step).ok()?;
            let local = self.zone.to_datetime(at);
            if local.year() > start.year() + HORIZON_YEARS {
                return None;
            }
            match fields.minutes_to_skip(local) {
                0 => return Some(at),
                minutes => step = SignedDuration::from_mins(minutes.into()),
            }
        }
    }
}

impl Fields {
    /// Returns zero if the time `local` matches the cron schedule. Otherwise returns how many minutes the search for the next match can
    /// safely skip.
    fn minutes_to_skip(&self, local: DateTime) -> i32 {
        let rest_of_hour = 60 - i32::from(local.minute());
        if !self.allows_date(local) {
            // A clock change shortens a day by two hours at most.
            rest_of_hour + 60 * (21 - i32::from(local.hour())).max(0)
        } else if self.hour.allows(local.hour()) {
            i32::from(!self.minute.allows(local.minute()))
        } else {
            rest_of_hour
        }
    }

    fn allows_date(&self, local: DateTime) -> bool {
        let by_day = self.day.allows(local.day());
        let by_weekday = self.weekday.allows(local.weekday().to_sunday_zero_offset());
        let day = if self.day.star || self.weekday.star { by_day && by_weekday } else { by_day || by_weekday };
        day && self.month.allows(local.month())
    }
}

#[cfg(test)]
mod tests;
