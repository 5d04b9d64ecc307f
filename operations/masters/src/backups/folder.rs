//! The directory of a master's snapshots. Other masters and clusters may share it: each touches only the files with its own prefix.

use std::path::PathBuf;

use anyhow::{Context, Result};
use file_util::atomic_file;
use file_util::atomic_file::DRAFT;
use file_util::disk_space::DiskSpace;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

/// The format of the whole file name of a snapshot that was taken on demand. Retention never deletes such a snapshot.
pub const ON_DEMAND_NAME: &str = "on-demand-%Y-%m-%dT%H%M%S%.3fZ.snapshot";
/// The `strftime` format of a scheduled snapshot's file name, without the prefix that identifies the master.
const NAME: &str = "%Y-%m-%dT%H%M%SZ.snapshot";

#[derive(Clone)]
pub struct Folder {
    pub path: PathBuf,
    pub prefix: String,
    /// The number of snapshots to keep; 0 keeps all.
    pub retention: usize,
}

impl Folder {
    pub fn name(&self, taken: Timestamp) -> String {
        format!("{}{}", self.prefix, taken.strftime(NAME))
    }

    /// Returns the time at which a snapshot was taken, parsed from its file name. Returns `None` if `name` is not that of one of this
    /// master's snapshots.
    pub fn taken(&self, name: &str) -> Option<Timestamp> {
        let time = DateTime::strptime(NAME, name.strip_prefix(&self.prefix)?).ok()?;
        TimeZone::UTC.to_timestamp(time).ok()
    }

    pub fn file(&self, taken: Timestamp) -> PathBuf {
        self.path.join(self.name(taken))
    }

    /// Lists this master's snapshot files whose names have the suffix `ending`, with their times, the newest first.
    fn list(&self, ending: &str) -> Result<Vec<(Timestamp, PathBuf)>> {
        let ours = |entry: std::fs::DirEntry| {
            let name = entry.file_name().into_string().ok()?;
            Some((self.taken(name.strip_suffix(ending)?)?, entry.path()))
        };
        let entries = std::fs::read_dir(&self.path);
        let entries = entries.with_context(|| format!("cannot read {}", self.path.display()))?;
        let mut files: Vec<_> = entries.flatten().filter_map(ours).collect();
        files.sort_by(|a, b| b.cmp(a));
        Ok(files)
    }

    /// Returns the time of the newest snapshot that is still intact.
    pub fn last_good(&self) -> Result<Option<Timestamp>> {
        let mut files = self.list("")?.into_iter();
        let good = files.find(|(_, file)| raft_store::snapshot_status(file).is_ok());
        Ok(good.map(|(taken, _)| taken))
    }

    pub fn last_on_demand(&self) -> Result<Option<Timestamp>> {
        let taken = |entry: std::fs::DirEntry| {
            let time = DateTime::strptime(ON_DEMAND_NAME, entry.file_name().to_str()?).ok()?;
            TimeZone::UTC.to_timestamp(time).ok()
        };
        Ok(std::fs::read_dir(&self.path)?.flatten().filter_map(taken).max())
    }

    /// Creates the snapshot directory and removes the leftovers of a crash. Returns the free bytes on its disk.
    pub fn prepare(&self) -> Result<u64> {
        atomic_file::private_folder(&self.path)?;
        for (_, draft) in self.list(DRAFT)? {
            atomic_file::remove(&draft)?;
        }
        let disk = DiskSpace::of(&self.path)?;
        Ok(disk.bytes.available)
    }

    /// Returns the times of those snapshots in `all` that exceed the retention count and must be deleted. The snapshot taken at `latest` is
    /// always kept. Snapshots that a wrong clock has dated after `latest` are the first to be deleted, followed by the oldest ones.
    pub fn surplus(&self, mut all: Vec<Timestamp>, latest: Timestamp) -> Vec<Timestamp> {
        all.retain(|taken| taken.as_second() != latest.as_second());
        all.sort_by_key(|taken| (*taken > latest, std::cmp::Reverse(*taken)));
        let others = self.retention.checked_sub(1).unwrap_or(all.len());
        all.into_iter().skip(others).collect()
    }

    pub fn prune(&self, latest: Timestamp) -> Result<()> {
        let all = self.list("")?.into_iter().map(|(taken, _)| taken);
        let mut surplus = self.surplus(all.collect(), latest).into_iter();
        surplus.try_for_each(|taken| Ok(atomic_file::remove(&self.file(taken))?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_deletes_only_the_oldest_snapshots_of_this_master() {
        for (retention, latest, expect) in
            [(2, 4, &[4, 3][..]), (2, 1, &[4, 1]), (2, 3, &[3, 2]), (0, 4, &[4, 3, 2, 1])]
        {
            let directory = tempfile::tempdir().unwrap();
            let folder =
                |prefix: &str| Folder { path: directory.path().to_owned(), prefix: prefix.to_owned(), retention };
            let (ours, theirs) = (folder("a-1-"), folder("a-1-1-"));
            let at = |second| Timestamp::from_second(second).unwrap();
            for second in 1..=4 {
                std::fs::write(ours.file(at(second)), "damaged").unwrap();
                std::fs::write(theirs.file(at(second)), "").unwrap();
            }
            ours.prune(at(latest)).unwrap();
            let left: Vec<_> = ours.list("").unwrap().iter().map(|(taken, _)| taken.as_second()).collect();
            assert_eq!(left, expect);
            assert_eq!(theirs.list("").unwrap().len(), 4);
            assert_eq!(ours.last_good().unwrap(), None);
            std::fs::write(ours.path.join(at(9).strftime(ON_DEMAND_NAME).to_string()), "").unwrap();
            assert_eq!(ours.last_on_demand().unwrap(), Some(at(9)));
        }
    }
}
