//! Manages containerd's log file. containerd appends to the file itself, and the agent limits its size by copying and truncating it.
//!
//! containerd holds the file open, so that its output is still recorded if the agent's process dies. With a pipe it would be lost.

use std::fs::{File, OpenOptions, Permissions};
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The size in bytes above which containerd's log is rotated.
const MAX_BYTES: u64 = 10 * 1024 * 1024;
/// The number of bytes at the end of containerd's log that are searched for a fatal error. A panic is followed by long stack traces.
const TAIL_BYTES: u64 = 256 * 1024;
/// The number of final log lines that are searched for a fatal error, since other threads may log a few lines after it.
const FATAL_WITHIN_LINES: usize = 10;

/// Opens the log for appending, which makes truncating it safe while containerd writes.
pub(super) fn open(path: &Path) -> std::io::Result<File> {
    let log = OpenOptions::new().create(true).append(true).open(path)?;
    // At the debug level it holds the registries' credentials.
    let _ = log.set_permissions(Permissions::from_mode(0o600));
    Ok(log)
}

/// Copies a log that has grown too large to `NAME.1` and empties it.
pub(super) fn rotate(path: &Path) -> std::io::Result<()> {
    rotate_above(path, MAX_BYTES)
}

fn rotate_above(path: &Path, max_bytes: u64) -> std::io::Result<()> {
    match std::fs::metadata(path) {
        Ok(metadata) if metadata.len() > max_bytes => {
            let mut old = path.as_os_str().to_owned();
            old.push(".1");
            std::fs::copy(path, PathBuf::from(old))?;
            OpenOptions::new().write(true).open(path)?.set_len(0)
        }
        Ok(_) => Ok(()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Returns whether a line of the log is the first of a crash of Go's runtime.
pub(super) fn is_panic(line: &str) -> bool {
    line.starts_with("panic: ") || line.starts_with("fatal error: ")
}

/// Returns the fatal error with which containerd exited, taken from the last lines of its log at `path`. Returns `None` if there is no such
/// line, as when containerd was killed.
pub(super) fn fatal_error(path: &Path) -> Option<String> {
    let mut file = File::open(path).ok()?;
    let length = file.metadata().ok()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES))).ok()?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes).ok()?;
    let text = String::from_utf8_lossy(&bytes);
    let is_fatal = |line: &&str| line.contains("level=fatal") || line.starts_with("containerd: ");
    let of_last_run = || text.lines().rev().take_while(|line| !line.contains("starting containerd"));
    let fatal = text.lines().rev().take(FATAL_WITHIN_LINES).find(is_fatal);
    let line = fatal.or_else(|| of_last_run().find(|line| is_panic(line)))?;
    // Without the time, so that the same error is the same text.
    let message = line.split_once("level=fatal ").map_or(line, |(_, rest)| rest);
    Some(message.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fatal_error_is_extracted_from_the_containerd_log_and_the_log_is_rotated_above_its_limit() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let path = dir.path().join("containerd.log");
        rotate_above(&path, 10).expect("a missing log is fine");
        std::fs::write(&path, "level=info a\ntime=1 level=fatal msg=bad\nlevel=info b\n").expect("write");
        assert_eq!(fatal_error(&path).as_deref(), Some("msg=bad"));
        rotate_above(&path, 10).expect("rotate");
        assert_eq!(std::fs::metadata(&path).expect("log").len(), 0);
        assert!(dir.path().join("containerd.log.1").exists());
    }

    #[test]
    fn panic_of_the_last_run_of_containerd_is_found_above_its_stack_trace() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let path = dir.path().join("containerd.log");
        let start = "level=info msg=\"starting containerd\"\n";
        let crash = format!("{start}panic: invalid freelist page\n\n{}", "go.etcd.io/bbolt.Open()\n".repeat(1000));
        std::fs::write(&path, &crash).expect("write");
        assert_eq!(fatal_error(&path).as_deref(), Some("panic: invalid freelist page"));
        std::fs::write(&path, crash + start).expect("write");
        assert_eq!(fatal_error(&path), None);
    }
}
