//! The file names in a continuous backup's archive. The names alone are enough to find gaps and to plan a restore, without reading any
//! file. This module does no I/O.

use std::fmt;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

pub const SNAPSHOTS: &str = "snapshots";
const TIME: &str = "%Y-%m-%dT%H%M%S%.3fZ";

/// A sequence of changes of one datastore that the continuous backup has recorded without a gap. Timelines are numbered in the order in
/// which they began.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Timeline {
    pub number: u32,
    pub cluster_id: u64,
}

impl fmt::Display for Timeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:06}_{:x}", self.number, self.cluster_id)
    }
}

/// The name of a snapshot in the backup archive. Names sort by timeline and then by store revision, so their order does not depend on the
/// masters' clocks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotName {
    pub timeline: Timeline,
    pub revision: i64,
    pub time: Timestamp,
    /// A checksum of the store's member list at the time of the snapshot. It is needed because the archive's segments, which hold the
    /// changes made after a snapshot, do not record membership changes.
    pub members: u32,
    /// The UID of the namespace `kube-system`, which identifies the cluster that the snapshot belongs to.
    pub owner: String,
}

impl SnapshotName {
    pub fn parse(name: &str) -> Option<Self> {
        let [number, cluster_id, revision, time, members, owner] = fields(name, ".snapshot")?;
        Some(Self {
            timeline: Timeline { number: number.parse().ok()?, cluster_id: u64::from_str_radix(cluster_id, 16).ok()? },
            revision: revision.parse().ok()?,
            time: parse_time(time)?,
            members: u32::from_str_radix(members, 16).ok()?,
            owner: owner.to_owned(),
        })
    }

    pub fn path(&self) -> String {
        let (revision, time) = (sortable(self.revision), self.time.strftime(TIME));
        format!("{SNAPSHOTS}/{}_{revision}_{time}_{:x}_{}.snapshot", self.timeline, self.members, self.owner)
    }
}

/// The name of a segment in the archive. The segment holds the changes of the revisions above `after`, up to and including `upto`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentName {
    pub timeline: Timeline,
    pub upto: i64,
    pub after: i64,
    /// The time of the last change that this backup segment records.
    pub time: Timestamp,
}

impl SegmentName {
    pub fn parse(timeline: Timeline, name: &str) -> Option<Self> {
        let [upto, after, time] = fields(name, ".segment")?;
        Some(Self { timeline, upto: upto.parse().ok()?, after: after.parse().ok()?, time: parse_time(time)? })
    }

    pub fn path(&self) -> String {
        let (upto, time) = (sortable(self.upto), self.time.strftime(TIME));
        format!("{}/{upto}_{}_{time}.segment", self.timeline, self.after)
    }
}

/// Returns the latest revision to which the continuous backup can restore from the snapshot `start`, and that revision's time. It follows
/// the sorted `segments` of recorded changes until the first gap.
pub fn reach(start: &SnapshotName, segments: &[SegmentName]) -> (i64, Timestamp) {
    let mut end = (start.revision, start.time);
    for name in segments {
        if (name.after..name.upto).contains(&end.0) {
            end = (name.upto, name.time);
        }
    }
    end
}

pub fn sortable(revision: i64) -> String {
    format!("{revision:019}")
}

fn fields<'a, const N: usize>(name: &'a str, ending: &str) -> Option<[&'a str; N]> {
    Vec::from_iter(name.strip_suffix(ending)?.split('_')).try_into().ok()
}

fn parse_time(text: &str) -> Option<Timestamp> {
    TimeZone::UTC.to_timestamp(DateTime::strptime(TIME, text).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMELINE: Timeline = Timeline { number: 2, cluster_id: 0xabc };

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn snapshot(revision: i64) -> SnapshotName {
        SnapshotName { timeline: TIMELINE, revision, time: at(revision), members: 0xf1, owner: "uid-1".into() }
    }

    fn segment(&(after, upto): &(i64, i64)) -> SegmentName {
        SegmentName { timeline: TIMELINE, upto, after, time: at(upto) }
    }

    #[test]
    fn archive_file_names_round_trip_and_other_files_are_ignored() {
        let name = "000002_abc_0000000000000000010_1970-01-01T000010.000Z_f1_uid-1.snapshot";
        assert_eq!(snapshot(10).path(), format!("snapshots/{name}"));
        assert_eq!(SnapshotName::parse(name), Some(snapshot(10)));
        for other in [format!("{name}.part"), format!("copy_{name}"), name.replace("abc", "xyz")] {
            assert_eq!(SnapshotName::parse(&other), None, "{other}");
        }
        let name = "0000000000000000020_10_1970-01-01T000020.000Z.segment";
        assert_eq!(segment(&(10, 20)).path(), format!("000002_abc/{name}"));
        assert_eq!(SegmentName::parse(TIMELINE, name), Some(segment(&(10, 20))));
    }

    #[test]
    fn continuous_backup_is_restorable_up_to_the_first_gap_in_the_changes_after_its_snapshot() {
        let cases: [(&[(i64, i64)], i64); 6] = [
            (&[], 10),
            (&[(0, 5), (5, 10)], 10),
            (&[(10, 20), (20, 30)], 30),
            (&[(5, 15), (12, 30)], 30),
            (&[(10, 20), (21, 30), (30, 40)], 20),
            (&[(11, 20)], 10),
        ];
        for (ranges, end) in cases {
            let segments = Vec::from_iter(ranges.iter().map(segment));
            assert_eq!(reach(&snapshot(10), &segments), (end, at(end)), "{ranges:?}");
        }
    }
}
