//! The file systems that a local volume may have, and how each is created, checked and grown, with settings that suit a database.
//!
//! This module must not know where images are stored or who uses them.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use node_io::find_program;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use tonic::Status;

use crate::driver::Result;
use crate::exec::{outcome, outcome_with, run, text};

const MIB: u64 = 1 << 20;
/// The number of bytes that are read from the beginning of a volume's image file to find the size of the file system in it.
const HEAD_BYTES: usize = 2048;
/// The bit number of `CAP_SYS_RESOURCE`, without which the kernel does not expand a mounted ext4.
const SYS_RESOURCE: u32 = 24;

/// A file system type that local volumes support, such as ext4, with the information needed to create it and to read its size.
pub(super) struct Kind {
    /// The name of the file system type, as `fsType` has it.
    pub(super) name: &'static str,
    /// The size in bytes of the smallest file system that this type's tools can create.
    pub(super) least_bytes: u64,
    /// The program and arguments that create the file system. The arguments turn off the discarding of blocks, which would return the
    /// volume's reserved space to the host.
    make: (&'static str, &'static [&'static str]),
    /// The function that reads the file system's size in bytes from the beginning of its image.
    size: fn(&[u8]) -> Option<u64>,
}

static KINDS: [Kind; 2] = [
    Kind {
        name: "ext4",
        least_bytes: 16 * MIB,
        // Whole pages as blocks, however small; none held back for root, who is no administrator here; inode tables and journal
        // written now and not while a database works; after an error nothing more is written.
        make: (
            "mkfs.ext4",
            &[
                "-q",
                "-F",
                "-b",
                "4096",
                "-m",
                "0",
                "-e",
                "remount-ro",
                "-E",
                "nodiscard,lazy_itable_init=0,lazy_journal_init=0",
            ],
        ),
        size: ext4_size,
    },
    Kind { name: "xfs", least_bytes: 300 * MIB, make: ("mkfs.xfs", &["-q", "-f", "-K"]), size: xfs_size },
];

/// Returns the file system type with this name, as a StorageClass or a volume requests it.
pub(super) fn kind(name: &str) -> Result<&'static Kind> {
    let found = KINDS.iter().find(|kind| kind.name == name);
    found.ok_or_else(|| {
        let known: Vec<&str> = KINDS.iter().map(|kind| kind.name).collect();
        let known = known.join(" or ");
        Status::invalid_argument(format!("fsType {name:?} is not possible: {known}"))
    })
}

/// Returns the default file system type for a volume of this size: ext4, or xfs if only that can be expanded while it is in use.
pub(super) fn usual(bytes: u64) -> &'static Kind {
    let [ext4, xfs] = &KINDS;
    let has_tools = || ["mkfs.xfs", "xfs_growfs"].map(find_program).iter().all(Option::is_some);
    if can_expand_ext4_online() || bytes < xfs.least_bytes || !has_tools() { ext4 } else { xfs }
}

fn can_expand_ext4_online() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|l| l.strip_prefix("CapEff:"));
    let effective = line.and_then(|l| u64::from_str_radix(l.trim(), 16).ok());
    effective.is_none_or(|effective| effective & (1 << SYS_RESOURCE) != 0)
}

impl Kind {
    /// Creates an empty file system of this type in the volume's image file.
    pub(super) fn make(&self, image: &Path) -> Result<()> {
        let (program, arguments) = self.make;
        let all = [arguments, &[text(image)?]].concat();
        run(program, &all).map(drop)
    }

    /// Prepares an unmounted file system: repairs what a crash left, and grows it to fill its file. Returns whether it still needs `expand`
    /// once it is mounted.
    pub(super) fn prepare(&self, image: &Path) -> Result<bool> {
        if self.name != "ext4" {
            // xfs repairs itself when it is mounted, and grows only then.
            return self.needs_expansion(image);
        }
        let (path, locked) = (text(image)?, lock(image)?);
        check(&locked, &["-p", path])?;
        if self.needs_expansion(image)? {
            check(&locked, &["-f", "-p", path])?;
            let (code, message) = outcome_with(&locked, "resize2fs", &[path])?;
            if code != 0 {
                return Err(Status::internal(message));
            }
        }
        Ok(false)
    }

    /// Returns the byte ranges that the file system does not use; none are known for xfs. The file system must not be mounted.
    pub(super) fn free_ranges(&self, image: &Path) -> Result<Vec<Range<u64>>> {
        if self.name != "ext4" {
            return Ok(Vec::new());
        }
        let _locked = lock(image)?;
        Ok(free_ranges_in(&run("dumpe2fs", &[text(image)?])?).unwrap_or_default())
    }

    /// Returns whether the image file is larger than the file system in it.
    fn needs_expansion(&self, image: &Path) -> Result<bool> {
        let read = || {
            let file = File::open(image)?;
            let mut head = vec![0; HEAD_BYTES];
            file.read_exact_at(&mut head, 0)?;
            Ok::<_, std::io::Error>(((self.size)(&head), file.metadata()?.len()))
        };
        let (own, all) = read().map_err(|e| Status::internal(format!("{}: {e}", image.display())))?;
        let own = own.ok_or_else(|| {
            let message = format!("{} holds no {} file system any more", image.display(), self.name);
            Status::data_loss(message)
        })?;
        Ok(own + MIB <= all)
    }

    /// Grows a mounted file system to fill its device; see [`expand_mounted`].
    pub(super) fn expand(&self, device: &Path, mounted_at: &Path) -> Result<()> {
        expand_mounted(self.name, device, mounted_at)
    }
}

/// Grows a mounted file system to fill its device. Fails with `Unavailable` if the kernel allows that only while it is unmounted.
pub(crate) fn expand_mounted(fs_type: &str, device: &Path, mounted_at: &Path) -> Result<()> {
    match fs_type {
        "xfs" => run("xfs_growfs", &["-d", text(mounted_at)?]).map(drop),
        "btrfs" => run("btrfs", &["filesystem", "resize", "max", text(mounted_at)?]).map(drop),
        "ext3" | "ext4" => match outcome("resize2fs", &[text(device)?])? {
            (0, _) => Ok(()),
            (_, message) if message.contains("Permission denied") => Err(Status::unavailable(
                "the agent lacks CAP_SYS_RESOURCE, so ext4 grows only when no pod has it mounted",
            )),
            (_, message) => Err(Status::internal(message)),
        },
        other => Err(Status::invalid_argument(format!(
            "a file system of the type {other} cannot be expanded: only ext3, ext4, xfs and btrfs"
        ))),
    }
}

/// Locks an unmounted image exclusively, since programs that have outlived their agent may still be working on it.
fn lock(image: &Path) -> Result<File> {
    let message = |error: &dyn std::fmt::Display| format!("{}: {error}", image.display());
    let file = File::open(image).map_err(|error| Status::internal(message(&error)))?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(file),
        Err(Errno::WOULDBLOCK) => Err(Status::unavailable(message(&"another program is using it"))),
        Err(error) => Err(Status::internal(message(&error))),
    }
}

/// Runs e2fsck on a locked image, to repair what it can without interaction.
fn check(locked: &File, arguments: &[&str]) -> Result<()> {
    match outcome_with(locked, "e2fsck", arguments)? {
        // 1: errors were corrected.
        (0 | 1, _) => Ok(()),
        (_, message) => {
            Err(Status::data_loss(format!("the volume's file system has errors that need manual repair: {message}")))
        }
    }
}

/// Parses the free byte ranges from the output of dumpe2fs. Returns `None` unless the file system was unmounted cleanly, since its journal
/// may hold blocks that look free.
fn free_ranges_in(dump: &str) -> Option<Vec<Range<u64>>> {
    let field = |name| dump.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    if field("Filesystem state:")? != "clean" || field("Filesystem features:")?.contains("needs_recovery") {
        return None;
    }
    let block_bytes: u64 = field("Block size:")?.parse().ok()?;
    let groups = dump.lines().filter_map(|line| line.strip_prefix("  Free blocks:"));
    let ranges = groups.flat_map(|list| list.split(',')).map(str::trim);
    let bytes = |range: &str| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let (first, last) = (first.parse::<u64>().ok()?, last.parse::<u64>().ok()?);
        Some(first * block_bytes..(last + 1) * block_bytes)
    };
    ranges.filter(|range| !range.is_empty()).map(bytes).collect()
}

fn little_endian(bytes: &[u8], at: usize) -> Option<u64> {
    let four = bytes.get(at..at + 4)?.try_into().ok()?;
    Some(u32::from_le_bytes(four).into())
}

/// Reads the size of an ext4 file system from its superblock, which begins at byte 1024.
fn ext4_size(head: &[u8]) -> Option<u64> {
    const MAGIC: [u8; 2] = [0x53, 0xef];
    const WIDE: u64 = 0x80;
    let own = head.get(1024..)?;
    if own.get(0x38..0x3a)? != MAGIC {
        return None;
    }
    let is_wide = little_endian(own, 0x60)? & WIDE != 0;
    let high = if is_wide { little_endian(own, 0x150)? } else { 0 };
    let blocks = (high << 32) | little_endian(own, 4)?;
    let block_bytes = 1024_u64.checked_shl(little_endian(own, 0x18)?.try_into().ok()?)?;
    blocks.checked_mul(block_bytes)
}

fn xfs_size(head: &[u8]) -> Option<u64> {
    let rest = head.strip_prefix(b"XFSB")?;
    let block_bytes = u32::from_be_bytes(rest.get(..4)?.try_into().ok()?);
    let blocks = u64::from_be_bytes(rest.get(4..12)?.try_into().ok()?);
    blocks.checked_mul(block_bytes.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_file_system_type_error_lists_the_supported_types() {
        assert_eq!(kind("xfs").map(|k| k.name).ok(), Some("xfs"));
        let refused = kind("btrfs").err().expect("refused");
        assert_eq!(refused.message(), "fsType \"btrfs\" is not possible: ext4 or xfs");
    }

    #[test]
    fn free_ranges_are_parsed_from_dumpe2fs_only_if_the_file_system_was_unmounted_cleanly() {
        let dump = "Filesystem features:  extent\nFilesystem state:  clean\nFree blocks:  3\nBlock size:  10\n\
                    Group 0:\n  Free blocks: 2-3, 7\nGroup 1:\n  Free blocks: \n";
        assert_eq!(free_ranges_in(dump), Some(vec![20..40, 70..80]));
        for (clean, unclean) in [("extent", "extent needs_recovery"), ("clean", "clean with errors")] {
            assert_eq!(free_ranges_in(&dump.replace(clean, unclean)), None);
        }
    }

    /// Checks, for each file system type, that a newly created file system fills its image file, and needs expansion only after that file
    /// has grown. Each type is created with its own tool.
    #[test]
    fn file_system_needs_expansion_only_after_its_image_file_has_grown() {
        let directory = tempfile::tempdir().expect("a directory");
        let image = directory.path().join("image");
        for kind in &KINDS {
            if find_program(kind.make.0).is_none() {
                testbed_core::skip::because(testbed_core::skip::missing_tool(kind.make.0));
                continue;
            }
            let file = File::create(&image).expect("a file");
            file.set_len(kind.least_bytes).expect("a size");
            kind.make(&image).expect("made");
            assert!(!kind.needs_expansion(&image).expect("read"), "{}", kind.name);
            file.set_len(2 * kind.least_bytes).expect("a size");
            assert!(kind.needs_expansion(&image).expect("read"), "{}", kind.name);
            if kind.name == "ext4" {
                let other = lock(&image).expect("locked");
                kind.prepare(&image).expect_err("somebody is at work");
                drop(other);
            }
            let grows = kind.prepare(&image).expect("prepared");
            assert_eq!(kind.needs_expansion(&image).expect("read"), grows, "{}", kind.name);
            file.set_len(0).expect("emptied");
            file.set_len(kind.least_bytes).expect("a size");
            let lost = kind.needs_expansion(&image).expect_err("nothing is on it");
            assert_eq!(lost.code(), tonic::Code::DataLoss);
        }
    }
}
