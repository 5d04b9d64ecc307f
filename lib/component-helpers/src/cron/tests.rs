//! Tests of cron schedules against examples, and against a simple model that checks every minute.

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::*;

fn check(text: &str, from: &str, expect: &str) {
    let schedule = Schedule::parse(text, TimeZone::UTC).unwrap_or_else(|error| panic!("{text}: {error}"));
    let next = schedule.after(from.parse().expect("a time"));
    assert_eq!(next.map_or("never".to_owned(), |at| at.to_string()), expect, "{text}");
}

#[test]
fn cron_schedule_gives_the_expected_next_time() {
    let from = "2026-01-01T00:00:00Z"; // a Thursday
    check("* * * * *", from, "2026-01-01T00:01:00Z");
    check("*/15 * * * *", "2026-01-01T00:50:01Z", "2026-01-01T01:00:00Z");
    check("30 2 * * *", from, "2026-01-01T02:30:00Z");
    check("0 0 1 * *", from, "2026-02-01T00:00:00Z");
    check("0 0 * * mon", from, "2026-01-05T00:00:00Z");
    check("0 0 13 * FRI", from, "2026-01-02T00:00:00Z");
    check("0 0 29 2 *", from, "2028-02-29T00:00:00Z");
    check("0 0 31 2 *", from, "never");
    check("0 9-17/4 * * 1-5", from, "2026-01-01T09:00:00Z");
    check("5,10 * ? * *", from, "2026-01-01T00:05:00Z");
    check("0,30, * * * *", from, "2026-01-01T00:30:00Z");
    check(", * * * *", from, "never");
    check("@every 1.5h", from, "2026-01-01T01:30:00Z");
    check("@every 2500ms", from, "2026-01-01T00:00:02Z");
    check("@every -1h", from, "2026-01-01T00:00:01Z");
    check("TZ=Asia/Kolkata 0 6 * * *", from, "2026-01-01T00:30:00Z");
    // The hour that the end of summer time repeats, and the one that its beginning skips.
    check("TZ=Europe/Berlin */30 * * * *", "2026-10-25T00:30:00Z", "2026-10-25T01:00:00Z");
    check("TZ=Europe/Berlin 30 2 * * *", "2026-03-28T12:00:00Z", "2026-03-30T00:30:00Z");
    check("@hourly", from, "2026-01-01T01:00:00Z");
    check("@weekly", from, "2026-01-04T00:00:00Z");
    check("@every 1h30m", from, "2026-01-01T01:30:00Z");
}

#[test]
fn a_time_zone_shifts_the_schedule() {
    let zone = TimeZone::fixed(jiff::tz::offset(-5));
    let schedule = Schedule::parse("0 9 * * *", zone).expect("a schedule");
    let next = schedule.after("2026-01-01T00:00:00Z".parse().expect("a time"));
    assert_eq!(next.map(|at| at.to_string()).as_deref(), Some("2026-01-01T14:00:00Z"));
}

/// The time zone database is compiled in, because a bare machine and most container images have no time zone files.
#[test]
fn time_zone_database_is_compiled_into_the_binary() {
    let zones = jiff::tz::TimeZoneDatabase::bundled();
    assert!(zones.get("Europe/Berlin").is_ok());
}

#[test]
fn schedules_are_parsed_or_rejected_with_upstream_messages() {
    for (schedule, expect) in [
        ("* * * * *", ""),
        ("*/15 0-6 1,,15 jan-mar mon", ""),
        ("0 0 ? * SUN", ""),
        ("5/10 * * * *", ""),
        ("@daily", ""),
        ("", "empty spec string"),
        ("* * * * 7", "end of range (7) above maximum (6): 7"),
        ("@every 1h30.5m", ""),
        ("TZ=UTC 0 0 * * *", ""),
        ("* * * *", "expected exactly 5 fields, found 4: [* * * *]"),
        ("60 * * * *", "end of range (60) above maximum (59): 60"),
        ("* * 0 * *", "beginning of range (0) below minimum (1): 0"),
        ("5-1 * * * *", "beginning of range (5) beyond end of range (1): 5-1"),
        ("*/0 * * * *", "step of range should be a positive number: */0"),
        ("*/-2 * * * *", "negative number (-2) not allowed: -2"),
        ("1-2-3 * * * *", "too many hyphens: 1-2-3"),
        ("1/2/3 * * * *", "too many slashes: 1/2/3"),
        ("a * * * *", "failed to parse int from a: strconv.Atoi: parsing \"a\": invalid syntax"),
        ("@often", "unrecognized descriptor: @often"),
        ("@every 3", "failed to parse duration @every 3: time: missing unit in duration \"3\""),
        ("TZ=0", "invalid schedule format: runtime error: slice bounds out of range [:-1]"),
        ("TZ=Moon 0 0 * * *", "provided bad location Moon: unknown time zone Moon"),
    ] {
        assert_eq!(
            Schedule::parse(schedule, TimeZone::UTC).err().map(|e| e.to_string()).unwrap_or_default(),
            expect,
            "{schedule}"
        );
    }
}

#[test]
fn time_zone_names_are_case_sensitive() {
    for (name, known) in [("Europe/Berlin", true), ("UTC", true), ("europe/berlin", false), ("Not Valid!", false)] {
        assert_eq!(is_time_zone(name), known, "{name}");
    }
}

/// Generates a random cron field in one of its spellings, with the values that it means. `None` stands for `*`.
fn any_field(random: &mut StdRng, lowest: i8, highest: i8) -> (String, Option<Vec<i8>>) {
    let from = random.random_range(lowest..=highest);
    let to = random.random_range(from..=highest);
    let step = random.random_range(2..8_usize);
    let (text, values) = match random.random_range(0..8) {
        0 => (format!("+{from},"), vec![from]),
        1 => (format!("{from},,{to:02}"), vec![from, to]),
        2 => (format!("{from}-{to}"), (from..=to).collect()),
        3 => (format!("{from}/{step}"), (from..=highest).step_by(step).collect()),
        4 => (format!("*/{step}"), (lowest..=highest).step_by(step).collect()),
        5 => return ("?".into(), None),
        _ => return ("*".into(), None),
    };
    (text, Some(values))
}

#[test]
fn random_schedules_fire_at_the_same_times_as_a_minute_by_minute_reference() {
    const MINUTES: i64 = 3 * 24 * 60;
    let mut random = StdRng::seed_from_u64(30);
    let mut come = 0;
    for round in 0..300 {
        // Each two days before a clock change.
        let (zone, from) = [
            ("UTC", "2028-02-27T00:00:00Z"),
            ("Europe/Berlin", "2026-10-23T12:00:00Z"),
            ("America/Santiago", "2026-09-04T12:00:00Z"),
            ("Australia/Lord_Howe", "2026-10-02T00:00:00Z"),
        ][round % 4];
        let zone = TimeZone::get(zone).expect("a zone");
        let from: Timestamp = from.parse().expect("a time");
        let fields = [(0, 59), (0, 23), (1, 31), (1, 12), (0, 6)];
        let fields = fields.map(|(lowest, highest)| any_field(&mut random, lowest, highest));
        let text = fields.each_ref().map(|(text, _)| text.as_str()).join(" ");
        let has = |i: usize, value: i8| fields[i].1.as_ref().is_none_or(|all| all.contains(&value));
        let is_due = |at: &Timestamp| {
            let local = zone.to_datetime(*at);
            let days = [has(2, local.day()), has(4, local.weekday().to_sunday_zero_offset())];
            let either = fields[2].1.is_some() && fields[4].1.is_some();
            let day = days == [true; 2] || (either && days.contains(&true));
            has(0, local.minute()) && has(1, local.hour()) && has(3, local.month()) && day
        };
        let minute = |n| from + SignedDuration::from_mins(n);
        let expect: Vec<_> = (1..=MINUTES).map(minute).filter(is_due).collect();
        let schedule = Schedule::parse(&text, zone.clone()).expect(&text);
        let times = std::iter::successors(schedule.after(from), |at| schedule.after(*at));
        let times: Vec<_> = times.take_while(|at| *at <= minute(MINUTES)).collect();
        assert_eq!(times, expect, "{text} from {from}");
        come += usize::from(!times.is_empty());
    }
    assert!(come > 50, "only {come} schedules were ever due");
}
