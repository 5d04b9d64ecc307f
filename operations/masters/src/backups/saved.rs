//! Orders saved snapshots by the times in their names. A file's own time changes when it is copied or uploaded.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

/// How the name of a scheduled snapshot, an on-demand one and one from before an upgrade ends.
const ENDING: &str = "%Y-%m-%dT%H%M%S%.fZ.snapshot";
const DATE_BYTES: usize = "2027-01-31".len();

/// A saved snapshot, as a file or as an object in a bucket. Snapshots sort by age, and those without a time in their name come first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Saved {
    is_dated: bool,
    /// The time in the name, or else that of the file.
    pub time: Timestamp,
    pub name: String,
    pub size: u64,
}

impl Saved {
    pub fn new(name: String, size: u64, modified: Timestamp) -> Self {
        let taken = time_in(&name);
        Self { is_dated: taken.is_some(), time: taken.unwrap_or(modified), name, size }
    }

    pub fn is_snapshot(&self) -> bool {
        self.name.ends_with(".snapshot")
    }
}

fn time_in(name: &str) -> Option<Timestamp> {
    let ending = name.get(name.rfind('T')?.checked_sub(DATE_BYTES)?..)?;
    TimeZone::UTC.to_timestamp(DateTime::strptime(ENDING, ending).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshots_sort_by_the_time_in_their_names_even_if_they_were_copied_in_the_opposite_order() {
        let oldest_first = [
            "Tuesday.snapshot",
            "on-demand-2027-01-30T235959.999Z.snapshot",
            "master-2-1f-2027-01-31T000000Z.snapshot",
            "on-demand-2027-01-31T000000.500Z.snapshot",
            "before-upgrade-2027-01-31T093000Z.snapshot",
            "master-1-1f-2027-02-01T000000Z.snapshot",
        ];
        let copied = (2_000_000_000..).map(|second| Timestamp::from_second(second).unwrap());
        let copies = oldest_first.iter().rev().zip(copied);
        let mut all = Vec::from_iter(copies.map(|(name, modified)| Saved::new((*name).to_owned(), 1, modified)));
        all.sort();
        assert_eq!(Vec::from_iter(all.iter().map(|saved| saved.name.as_str())), oldest_first);
        assert_eq!(all[0].time.as_second(), 2_000_000_005);
        assert_eq!(all[4].time.to_string(), "2027-01-31T09:30:00Z");
    }
}
