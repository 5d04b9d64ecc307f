//! Parts of timestamps and durations: `getFullYear`, `getHours('Europe/Berlin')`.

use super::Row;
use crate::cost::CostRule;
use crate::cost_tracker::CostTracker;
use crate::error::Error;
use crate::value::Value;

pub(super) const ROWS: &[Row] = &[
    ("getFullYear", CostRule::ONE, part::<YEAR>, OF_TIMES),
    ("getMonth", CostRule::ONE, part::<MONTH>, OF_TIMES),
    ("getDayOfYear", CostRule::ONE, part::<DAY_OF_YEAR>, OF_TIMES),
    ("getDayOfMonth", CostRule::ONE, part::<DAY_OF_MONTH>, OF_TIMES),
    ("getDate", CostRule::ONE, part::<DATE>, OF_TIMES),
    ("getDayOfWeek", CostRule::ONE, part::<DAY_OF_WEEK>, OF_TIMES),
    ("getHours", CostRule::ONE, part::<HOURS>, OF_BOTH),
    ("getMinutes", CostRule::ONE, part::<MINUTES>, OF_BOTH),
    ("getSeconds", CostRule::ONE, part::<SECONDS>, OF_BOTH),
    ("getMilliseconds", CostRule::ONE, part::<MILLISECONDS>, OF_BOTH),
];

const OF_TIMES: &[&str] = &["timestamp.(): int", "timestamp.(string): int"];
const OF_BOTH: &[&str] = &["timestamp.(): int", "timestamp.(string): int", "duration.(): int"];

const YEAR: u8 = 0;
const MONTH: u8 = 1;
const DAY_OF_YEAR: u8 = 2;
const DAY_OF_MONTH: u8 = 3;
const DATE: u8 = 4;
const DAY_OF_WEEK: u8 = 5;
const HOURS: u8 = 6;
const MINUTES: u8 = 7;
const SECONDS: u8 = 8;
const MILLISECONDS: u8 = 9;

fn part<'v, const PART: u8>(_: &mut CostTracker, arguments: &[Value<'v>]) -> Result<Value<'v>, Error> {
    let (time, zone) = match arguments {
        [Value::Duration(length)] => {
            let unit = match PART {
                HOURS => 3_600_000_000_000,
                MINUTES => 60_000_000_000,
                SECONDS => 1_000_000_000,
                MILLISECONDS => 1_000_000,
                _ => return Err(Error::no_such_overload()),
            };
            return Ok(Value::Int(length / unit));
        }
        [Value::Timestamp(time)] => (time, "UTC"),
        [Value::Timestamp(time), Value::String(zone)] => (time, &**zone),
        _ => return Err(Error::no_such_overload()),
    };
    let local = time.in_zone(zone)?;
    Ok(Value::Int(match PART {
        YEAR => i64::from(local.year()),
        MONTH => i64::from(local.month()) - 1,
        DAY_OF_YEAR => i64::from(local.day_of_year()) - 1,
        DAY_OF_MONTH => i64::from(local.day()) - 1,
        DATE => i64::from(local.day()),
        DAY_OF_WEEK => i64::from(local.weekday().to_sunday_zero_offset()),
        HOURS => i64::from(local.hour()),
        MINUTES => i64::from(local.minute()),
        SECONDS => i64::from(local.second()),
        _ => i64::from(local.subsec_nanosecond()) / 1_000_000,
    }))
}
