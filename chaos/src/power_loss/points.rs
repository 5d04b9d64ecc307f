//! Chooses the points in a trace at which power is lost, and which unsynced changes survive.

use std::path::Path;

use anyhow::{Result, ensure};
use testbed::Random;

use super::disk::{Disk, KEPT, Kept};
use super::record::Traced;

/// One simulated power loss.
#[derive(Clone, Copy, Debug)]
pub struct Point {
    /// The position of the simulated power loss in the trace of file system calls, as the number of recorded calls that precede it.
    pub records: usize,
    pub kept: Kept,
}

/// Chooses `count` positions in a trace of disk operations at which to simulate a power loss. They are in ascending order, and none is
/// before the index `first`. Half of them are at or soon after an operation that creates, renames or removes a file or directory.
pub fn choose(records: &[Traced], first: usize, count: usize, random: &mut Random) -> Vec<Point> {
    let names: Vec<usize> = (first..records.len()).filter(|at| records[*at].record.is_of_names()).collect();
    let mut points: Vec<usize> = (0..count)
        .map(|number| match number % 2 {
            1 if !names.is_empty() => (random.pick(&names) + random.index(4)).min(records.len()),
            _ => first + random.index(records.len() - first) + 1,
        })
        .collect();
    points.sort_unstable();
    let kept = KEPT.iter().cycle();
    let points = points.into_iter().zip(kept);
    points.map(|(records, kept)| Point { records, kept: *kept }).collect()
}

/// Replays a recorded trace of file system calls on a simulated disk. It advances from one simulated power loss to the next.
pub struct Replay<'a> {
    records: &'a [Traced],
    taken: usize,
    disk: Disk,
    random: Random,
    lost: usize,
    failures: usize,
}

impl<'a> Replay<'a> {
    pub fn new(records: &'a [Traced], random: Random) -> Self {
        Self { records, taken: 0, disk: Disk::default(), random, lost: 0, failures: 0 }
    }

    /// Writes the disk's state after a power loss at `point` to `folder`, and returns the length of the trace at that point.
    pub fn lose_power(&mut self, point: &Point, folder: &Path) -> Result<u64> {
        for traced in &self.records[self.taken..point.records] {
            self.disk.take(&traced.record)?;
        }
        self.taken = point.records;
        self.lost += 1;
        if folder.exists() {
            std::fs::remove_dir_all(folder)?;
        }
        self.disk.write(folder, point.kept, &mut self.random)?;
        Ok(self.records[self.taken - 1].end)
    }

    /// Records the result of checking the power loss at `point`, and prints it if it is a failure.
    pub fn note(&mut self, point: &Point, found: Result<()>) {
        if let Err(error) = found {
            println!("  {point:?}: {error:#}");
            self.failures += 1;
        }
    }

    /// Returns the number of simulated power losses, or an error if the check of any of them failed.
    pub fn end(self) -> Result<usize> {
        ensure!(self.failures == 0, "{} of {} losses of power", self.failures, self.lost);
        Ok(self.lost)
    }
}
