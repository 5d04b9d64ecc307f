//! Container logs in CRI's format. Each entry has one line of a stream, its time, and a tag for partial lines.
//!
//! This module must not know who reads the logs. Its parser does no I/O.
//!
//! Upstream: `staging/src/k8s.io/cri-client/pkg/logs`.

use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

/// The directory that log collectors read, with one link for each container, named after pod and container.
pub const LINKS: &str = "/var/log/containers";
/// The directory that holds the logs of all pods. Log collectors expect this path.
pub const LOG_ROOT: &str = "/var/log/pods";

/// The directory of a pod's logs.
pub fn log_directory(namespace: &str, name: &str, uid: &str) -> String {
    format!("{LOG_ROOT}/{namespace}_{name}_{uid}")
}

/// Returns the path of a container's log file, relative to the pod's log directory.
pub fn log_path(name: &str, restart_count: u32) -> String {
    format!("{name}/{restart_count}.log")
}

fn link_path(namespace: &str, pod: &str, container: &str, id: &str) -> PathBuf {
    // A file name has at most 255 bytes, and these names are ASCII.
    let name = format!("{pod}_{namespace}_{container}-{id}");
    Path::new(LINKS).join(format!("{name:.251}.log"))
}

/// Creates a symbolic link to a container's log in `/var/log/containers`, where log collectors look for logs.
pub fn link(namespace: &str, pod: &str, container: &str, id: &str, log: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(LINKS)?;
    std::os::unix::fs::symlink(log, link_path(namespace, pod, container, id))
}

/// Removes the log of a removed container, its rotated files, and the link to it.
pub fn remove(namespace: &str, pod: &str, container: &str, id: &str, log: &Path) {
    let _ = std::fs::remove_file(link_path(namespace, pod, container, id));
    let _ = std::fs::remove_file(log);
    let (Some(directory), Some(name)) = (log.parent(), log.file_name()) else {
        return;
    };
    let prefix = format!("{}.", name.to_string_lossy());
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    for entry in entries.filter(|e| e.file_name().to_string_lossy().starts_with(&prefix)) {
        let _ = std::fs::remove_file(entry.path());
    }
}

/// One entry of a log file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry<'a> {
    /// The entry's time in RFC 3339 with nanoseconds, as written by the runtime.
    pub time: &'a str,
    pub stream: &'a str,
    /// Whether the line continues in the next entry of the stream.
    pub partial: bool,
    /// The logged text, without its line ending.
    pub text: &'a [u8],
}

/// Parses one log line, given without its line ending, such as `2024-01-01T00:00:00.000000000Z stdout F text`.
pub fn parse(line: &[u8]) -> Option<Entry<'_>> {
    let mut parts = line.splitn(4, |b| *b == b' ');
    let time = std::str::from_utf8(parts.next()?).ok()?;
    let stream = std::str::from_utf8(parts.next()?).ok()?;
    let tags = parts.next()?;
    let text = parts.next().unwrap_or_default();
    let is_valid = matches!(stream, "stdout" | "stderr") && time.len() >= 20;
    let partial = tags.split(|b| *b == b':').next() == Some(b"P");
    is_valid.then_some(Entry { time, stream, partial, text })
}

/// Returns the text of the last `lines` lines of a container's log, truncated to its last `limit` bytes.
pub fn tail_text(path: &Path, lines: usize, limit: usize) -> String {
    let data = read_end(path, (limit * 2 + lines * 64) as u64).unwrap_or_default();
    let mut out: Vec<u8> = Vec::new();
    let whole: Vec<&[u8]> = data.split(|b| *b == b'\n').collect();
    let entries: Vec<Entry<'_>> = whole.iter().filter_map(|l| parse(l)).collect();
    for entry in entries.iter().skip(entries.len().saturating_sub(lines)) {
        out.extend_from_slice(entry.text);
        if !entry.partial {
            out.push(b'\n');
        }
    }
    let cut = out.len().saturating_sub(limit);
    String::from_utf8_lossy(&out[cut..]).into_owned()
}

/// The last `limit` bytes of a file.
pub fn read_end(path: &Path, limit: u64) -> std::io::Result<Vec<u8>> {
    let mut file = std::fs::File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(limit)))?;
    let mut data = Vec::new();
    file.take(limit).read_to_end(&mut data)?;
    Ok(data)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cri_log_line_is_parsed_into_its_stream_partial_flag_and_text() {
        let entry = parse(b"2024-01-01T00:00:00.000000000Z stderr P a b").expect("an entry");
        assert_eq!((entry.stream, entry.partial, entry.text), ("stderr", true, b"a b".as_slice()));
        assert_eq!(parse(b"2024-01-01T00:00:00.000000000Z stdout F").map(|e| e.text), Some(b"".as_slice()));
        assert_eq!(parse(b"garbage"), None);
    }

    #[test]
    fn log_tail_is_limited_in_lines_and_bytes() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("0.log");
        let line = |tag: &str, text: &str| format!("2024-01-01T00:00:00.000000000Z stdout {tag} {text}\n");
        std::fs::write(&path, [line("F", "one"), line("P", "tw"), line("F", "o"), line("F", "three")].concat())
            .expect("written");
        assert_eq!(tail_text(&path, 3, 100), "two\nthree\n");
        assert_eq!(tail_text(&path, 80, 6), "three\n");
    }
}
