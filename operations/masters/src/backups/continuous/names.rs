//! The names of an archive's files. They say enough to find gaps and to plan a restore without reading a file. Pure.

use std::fmt;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

pub const SNAPSHOTS: &str = "snapshots";
const TIME: &str = "%Y-%m-%dT%H%M%S%.3fZ";

/// An unbroken history of one datastore. A later one has a higher number.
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

/// Ordered by history, whatever the clocks showed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotName {
    pub timeline: Timeline,
    pub revision: i64,
    pub time: Timestamp,
    /// A checksum of the members, which no segment records.
    pub members: u32,
    /// The UID of the namespace `kube-system`.
    pub owner: String,
}

impl SnapshotName {
    pub fn parse(name: &str) -> Option<Self> {
        let [number, cluster_id, revision, time, members, owner] = fields(name, ".snapshot")?;
        Some(Self {
            timeline: Timeline {
                number: number.parse().ok()?,
                cluster_id: u64::from_str_radix(cluster_id, 16).ok()?,
            },
            revision: revision.parse().ok()?,
            time: parse_time(time)?,
            members: u32::from_str_radix(members, 16).ok()?,
            owner: owner.to_owned(),
        })
    }

    pub fn path(&self) -> String {
        let (revision, time) = (sortable(self.revision), self.time.strftime(TIME));
        format!(
            "{SNAPSHOTS}/{}_{revision}_{time}_{:x}_{}.snapshot",
            self.timeline, self.members, self.owner
        )
    }
}

/// A segment holds the changes of the revisions above `after`, up to and including `upto`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentName {
    pub timeline: Timeline,
    pub upto: i64,
    pub after: i64,
    /// The time of its last change.
    pub time: Timestamp,
}

impl SegmentName {
    pub fn parse(timeline: Timeline, name: &str) -> Option<Self> {
        let [upto, after, time] = fields(name, ".segment")?;
        Some(Self {
            timeline,
            upto: upto.parse().ok()?,
            after: after.parse().ok()?,
            time: parse_time(time)?,
        })
    }

    pub fn path(&self) -> String {
        let (upto, time) = (sortable(self.upto), self.time.strftime(TIME));
        format!("{}/{upto}_{}_{time}.segment", self.timeline, self.after)
    }
}

/// The revision and the time up to which the sorted segments follow a snapshot without a gap.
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
    Vec::from_iter(name.strip_suffix(ending)?.split('_'))
        .try_into()
        .ok()
}

fn parse_time(text: &str) -> Option<Timestamp> {
    TimeZone::UTC
        .to_timestamp(DateTime::strptime(TIME, text).ok()?)
        .ok()
}
