//! Checks a standalone store's files for evidence that it uses data format 3 (ADR 0151). This ensures that the injected faults also hit
//! that format's features: compressed log records, and database rows that refer to another row for their value.
//!
//! etcd passes these checks.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use testbed::flags;
use tokio::time::{Instant, sleep};

use super::{Cluster, Member};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The magic bytes with which each record of the store's log begins. Records start at multiples of eight bytes.
const RECORD_MAGIC: &[u8] = b"XLR1";
/// The byte offset of the format field in a log record's header. That field has the value `COMPRESSED` in a compressed record.
const RECORD_FORMAT_AT: usize = 13;
const COMPRESSED: u8 = 2;

impl Cluster {
    /// Waits until the new member `number` has upgraded its data to format 3. A member that is restarted before that would delay the
    /// upgrade by an hour.
    pub async fn await_compact_format(&self, number: usize) -> Result<()> {
        self.await_evidence(number, "data format 3", Member::has_compact_data).await
    }

    /// Waits until the member's log holds a compressed record.
    pub async fn await_compressed_record(&self, number: usize) -> Result<()> {
        self.await_evidence(number, "a compressed record", |member| {
            let segments = files(&member.data(), "log", "log").into_iter();
            segments.flat_map(fs::read).any(|segment| has_compressed_record(&segment))
        })
        .await
    }

    /// Checks that the stopped member with the index `number` stores large values, and stores each only once: its blob files must belong to
    /// exactly one column family. The check is valid only for a member that has not received a snapshot.
    pub async fn check_references(&self, number: usize) -> Result<()> {
        let member = &self.members[number];
        let blobs = files(&member.data(), "state", "blob");
        let families: BTreeSet<_> = blobs.iter().filter_map(|blob| family_of(blob)).collect();
        ensure!(
            families.len() == 1 || !flags::is_xebec(&self.setting.program),
            "{} has large values in the column families {families:?}, and not in exactly one",
            member.name
        );
        Ok(())
    }

    async fn await_evidence(&self, number: usize, what: &str, has: fn(&Member) -> bool) -> Result<()> {
        let (member, deadline) = (&self.members[number], Instant::now() + WAIT_TIMEOUT);
        let is_expected = flags::is_xebec(&self.setting.program);
        while is_expected && !has(member) {
            ensure!(Instant::now() < deadline, "{} lacks {what}", member.name);
            sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    }
}

/// Returns the files with this extension in all generations of the store's `part`, which is `log` or `state`.
fn files(store: &Path, part: &str, extension: &str) -> Vec<PathBuf> {
    let list = |folder: &Path| {
        let entries = fs::read_dir(folder).into_iter().flatten().flatten();
        Vec::from_iter(entries.map(|entry| entry.path()))
    };
    list(store)
        .iter()
        .filter(|folder| folder.file_stem().is_some_and(|stem| stem == part))
        .flat_map(|folder| list(folder))
        .filter(|file| file.extension().is_some_and(|end| end == extension))
        .collect()
}

fn has_compressed_record(segment: &[u8]) -> bool {
    (0..segment.len())
        .step_by(8)
        .any(|at| segment[at..].starts_with(RECORD_MAGIC) && segment.get(at + RECORD_FORMAT_AT) == Some(&COMPRESSED))
}

/// Returns the column family of a blob file, which RocksDB writes after a magic number and a version. A file that was just created has none.
fn family_of(blob: &Path) -> Option<u32> {
    let mut header = [0; 12];
    File::open(blob).ok()?.read_exact(&mut header).ok()?;
    header.last_chunk().copied().map(u32::from_le_bytes)
}
