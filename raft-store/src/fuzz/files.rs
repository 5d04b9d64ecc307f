//! Fuzz targets for whole files that a member may find or receive: log segments and snapshots. Half of the inputs have their checksums
//! corrected after mutation, so that the code behind the checks is reached.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use super::Target;
use super::disk::batch;
use crate::{log, snapshot};

pub const TARGETS: &[Target] = &[
    Target::new("segments of the log", segments, recover).slow(),
    Target::new("snapshot files", snapshots, verify).slow(),
];

/// The id of the member that owns the fuzzed log.
const MEMBER: u64 = 7;
const MOST_SEGMENTS: u64 = 4;

/// A temporary directory that is removed when dropped.
pub struct Folder {
    pub path: PathBuf,
}

impl Folder {
    pub fn new() -> Self {
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let name = format!("raft-store-fuzz-{}-{number}", std::process::id());
        let path = std::env::temp_dir().join(name);
        std::fs::create_dir_all(&path).expect("a folder for files that are tried");
        Self { path }
    }

    /// Returns the total size of the files in the directory, in bytes.
    pub fn bytes(&self) -> u64 {
        let entries = std::fs::read_dir(&self.path).into_iter().flatten();
        let metadata = entries.flatten().filter_map(|entry| entry.metadata().ok());
        metadata.map(|metadata| metadata.len()).sum()
    }

    fn write(&self, name: &str, content: &[u8]) -> PathBuf {
        let file = self.path.join(name);
        std::fs::write(&file, content).expect("a file that is tried is written");
        file
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        // It is where files are removed sooner or later.
        let _ = std::fs::remove_dir_all(&self.path);
    }
}

/// Runs log recovery on one fuzz input, and returns whether the log was accepted. The first byte of `data` holds flags: if its lowest bit
/// is set, the checksums are corrected first. The log segments follow, and each but the last is preceded by its length in two bytes.
fn recover(data: &[u8]) -> bool {
    let Some((flags, mut rest)) = data.split_first() else {
        return false;
    };
    let folder = Folder::new();
    for number in 1..=MOST_SEGMENTS {
        let parted = rest
            .split_first_chunk::<2>()
            .and_then(|(len, rest)| rest.split_at_checked(usize::from(u16::from_le_bytes(*len))));
        let (segment, more) = parted.unwrap_or((rest, &[][..]));
        let mut segment = segment.to_vec();
        if flags & 1 == 1 {
            log::fix_checksums(&mut segment, number);
        }
        folder.write(&format!("{number:016x}.log"), &segment);
        rest = more;
        if rest.is_empty() {
            break;
        }
    }
    log::recover_foreign(&folder.path, MEMBER)
}

fn segments() -> Vec<Vec<u8>> {
    let [first, second] = log::sample_segments(&batch(), MEMBER);
    let len = u16::try_from(first.len()).expect("the sample is short");
    let sealed = [&[0][..], &len.to_le_bytes(), &first, &second].concat();
    let mut to_seal = sealed.clone();
    to_seal[0] = 1;
    vec![sealed, to_seal]
}

/// Runs snapshot verification on one fuzz input, and returns whether the snapshot was accepted. The first byte of `data` holds flags, and
/// the rest is the snapshot file. If the lowest flag bit is set, the file's checksums are corrected first.
fn verify(data: &[u8]) -> bool {
    let Some((flags, content)) = data.split_first() else {
        return false;
    };
    let mut content = content.to_vec();
    if flags & 1 == 1 {
        snapshot::fix_checksums(&mut content);
    }
    let folder = Folder::new();
    let file = folder.write("snapshot", &content);
    let strict = snapshot::verify(&file, false);
    let lenient = snapshot::verify(&file, true);
    if let Ok(summary) = &strict {
        assert_eq!(lenient.ok().as_ref(), Some(summary));
    }
    strict.is_ok()
}

fn snapshots() -> Vec<Vec<u8>> {
    let file = snapshot::sample_file();
    vec![[&[0][..], &file].concat(), [&[1][..], &file].concat()]
}
