//! Streams a container's log file from the requested position, following the file through rotation until the container ends.
//!
//! Upstream: `staging/src/k8s.io/cri-client/pkg/logs`.

use std::io::SeekFrom;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures::Stream;
use jiff::Timestamp;
use k8s_cri::v1::ContainerState;
use k8s_openapi::jiff;
use node_pods::dispatch::Pods;
use node_runtime::cri::Cri;
use node_runtime::logs::{Entry, parse};
use tokio::fs::File;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncSeekExt};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::log_watch::LogWatch;

/// The number of bytes that are read from a log file at a time.
const CHUNK: usize = 64 * 1024;
/// The maximum length of a log line that is processed; the runtime splits lines far below it.
const MAX_LINE: usize = 1 << 20;
/// The maximum number of log chunks that are queued for a slow client.
const QUEUE: usize = 4;

/// The options that select which part of a log is requested.
#[derive(Debug, Clone, Default)]
pub(super) struct Options {
    pub(super) follow: bool,
    pub(super) timestamps: bool,
    pub(super) tail_lines: Option<u64>,
    pub(super) since: Option<Timestamp>,
    pub(super) limit_bytes: Option<u64>,
    /// The only stream to send, `stdout` or `stderr`; `None` for both.
    pub(super) stream: Option<String>,
}

/// Returns the requested log as a stream of bytes. It ends early if the reader goes away.
pub(super) fn stream(
    path: PathBuf,
    options: Options,
    pods: Arc<Pods>,
    cri: Cri,
    id: String,
) -> impl Stream<Item = std::io::Result<Bytes>> {
    let (sender, receiver) = mpsc::channel(QUEUE);
    tokio::spawn(async move {
        let reader = Reader { path, format: Format::new(options), pending: Vec::new(), sender: sender.clone() };
        let gone = sender.clone();
        tokio::select! {
            result = reader.run(&pods, &cri, &id) => {
                if let Err(error) = result {
                    let _ = sender.send(Err(error)).await;
                }
            }
            () = gone.closed() => {}
        }
    });
    ReceiverStream::new(receiver)
}

struct Reader {
    path: PathBuf,
    format: Format,
    /// The incomplete last line that was read from the container's log file. The runtime has not written its end yet.
    pending: Vec<u8>,
    sender: mpsc::Sender<std::io::Result<Bytes>>,
}

impl Reader {
    async fn run(mut self, pods: &Pods, cri: &Cri, id: &str) -> std::io::Result<()> {
        let directory = self.path.parent().unwrap_or(Path::new("/"));
        // Watched before the first read, so that no line comes in between.
        let watch = self.format.options.follow.then(|| LogWatch::new(directory));
        let mut runtime_changes = pods.runtime_changes();
        let mut file = File::open(&self.path).await?;
        let length = file.metadata().await?.len();
        let start = self.start(&mut file, length).await?;
        file.seek(SeekFrom::Start(start)).await?;
        if watch.is_none() {
            // What is written meanwhile was not asked for.
            let mut range = file.take(length - start);
            return self.drain(&mut range).await.map(drop);
        }
        let mut ask = true;
        loop {
            let more = self.drain(&mut file).await?;
            let Some(watch) = watch.as_ref().filter(|_| more) else {
                return Ok(());
            };
            if let Some(next) = self.rotated(&mut file).await? {
                file = next;
                continue;
            }
            if ask {
                runtime_changes.mark_unchanged();
                if !is_running(cri, id).await {
                    self.drain(&mut file).await?;
                    return Ok(());
                }
            }
            ask = tokio::select! {
                changed = watch.changed() => changed.map(|()| false)?,
                _ = runtime_changes.changed() => true,
            };
        }
    }

    /// Returns the byte offset at which to start reading a container's log file. It is the start of the last `tailLines` lines if the
    /// client has set that option, and 0 otherwise.
    async fn start(&self, file: &mut File, length: u64) -> std::io::Result<u64> {
        match self.format.options.tail_lines {
            None => Ok(0),
            Some(lines) => tail_offset(file, length, lines).await,
        }
    }

    /// Sends the client all complete lines that can be read from the container's log `file` now. Returns false if the client wants no more
    /// output.
    async fn drain(&mut self, file: &mut (impl AsyncRead + Unpin)) -> std::io::Result<bool> {
        let mut chunk = vec![0; CHUNK];
        loop {
            let count = file.read(&mut chunk).await?;
            if count == 0 {
                return Ok(true);
            }
            self.pending.extend_from_slice(&chunk[..count]);
            let Some(end) = self.pending.iter().rposition(|b| *b == b'\n') else {
                if self.pending.len() > MAX_LINE {
                    self.pending.clear();
                }
                continue;
            };
            let rest = self.pending.split_off(end + 1);
            let lines = std::mem::replace(&mut self.pending, rest);
            let (out, more) = self.format.format(&lines);
            if !out.is_empty() && self.sender.send(Ok(Bytes::from(out))).await.is_err() {
                return Ok(false);
            }
            if !more {
                return Ok(false);
            }
        }
    }

    /// If the log was rotated, reads the old file to its end and returns the new file.
    async fn rotated(&mut self, file: &mut File) -> std::io::Result<Option<File>> {
        use std::os::unix::fs::MetadataExt;
        let Ok(at_path) = tokio::fs::metadata(&self.path).await else {
            return Ok(None);
        };
        if at_path.ino() == file.metadata().await?.ino() {
            return Ok(None);
        }
        self.drain(file).await?;
        self.pending.clear();
        File::open(&self.path).await.map(Some)
    }
}

async fn is_running(cri: &Cri, id: &str) -> bool {
    match cri.container_status(id).await {
        Ok(Some(status)) => status.state() == ContainerState::ContainerRunning,
        Ok(None) => false,
        // A runtime that restarts says nothing about the container.
        Err(_) => true,
    }
}

/// Returns the byte offset at which the last `lines` lines of the file begin. `length` is the file's size.
async fn tail_offset(file: &mut File, length: u64, lines: u64) -> std::io::Result<u64> {
    if lines == 0 {
        return Ok(length);
    }
    let mut found = 0;
    let mut end = length;
    let mut chunk = vec![0; CHUNK];
    while end > 0 {
        let size = end.min(CHUNK as u64) as usize;
        let start = end - size as u64;
        file.seek(SeekFrom::Start(start)).await?;
        file.read_exact(&mut chunk[..size]).await?;
        for index in (0..size).rev() {
            let offset = start + index as u64;
            if chunk[index] == b'\n' && offset + 1 < length {
                found += 1;
                if found == lines {
                    return Ok(offset + 1);
                }
            }
        }
        end = start;
    }
    Ok(0)
}

/// Converts the lines of a log file into the output that is sent to the client. It does no I/O.
struct Format {
    options: Options,
    left: Option<u64>,
    /// Whether the last log entry ended in the middle of a line. If so, the next entry continues that line and is sent without a timestamp.
    continued: bool,
}

impl Format {
    fn new(options: Options) -> Format {
        Format { left: options.limit_bytes, options, continued: false }
    }

    /// Formats complete log lines for the client. Returns the output, and whether the client wants more.
    fn format(&mut self, lines: &[u8]) -> (Vec<u8>, bool) {
        let mut out = Vec::with_capacity(lines.len());
        for line in lines.split(|b| *b == b'\n').filter(|l| !l.is_empty()) {
            let Some(entry) = parse(line).filter(|e| self.is_selected(e)) else {
                continue;
            };
            if self.options.timestamps && !self.continued {
                out.extend_from_slice(with_nine_digits(entry.time).as_bytes());
                out.push(b' ');
            }
            out.extend_from_slice(entry.text);
            if !entry.partial {
                out.push(b'\n');
            }
            self.continued = entry.partial;
        }
        let Some(left) = &mut self.left else {
            return (out, true);
        };
        out.truncate(usize::try_from(*left).unwrap_or(usize::MAX));
        *left -= out.len() as u64;
        let more = *left > 0;
        (out, more)
    }

    fn is_selected(&self, entry: &Entry<'_>) -> bool {
        let stream = self.options.stream.as_deref().is_none_or(|s| s == entry.stream);
        let since = self.options.since;
        stream && since.is_none_or(|since| entry.time.parse::<Timestamp>().is_ok_and(|time| time >= since))
    }
}

/// Pads the fractional seconds of a timestamp to nine digits. The runtime drops trailing zeros, but timestamps of a fixed width let log
/// lines be sorted as text and cut at a fixed column.
fn with_nine_digits(time: &str) -> String {
    const WHOLE_SECONDS: usize = "2006-01-02T15:04:05".len();
    let (seconds, rest) = time.split_at_checked(WHOLE_SECONDS).unwrap_or((time, ""));
    let rest = rest.trim_start_matches('.');
    let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
    let (fraction, zone) = rest.split_at(digits);
    format!("{seconds}.{fraction:0<9}{zone}")
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: &[u8] = b"2024-01-01T00:00:00.000000000Z stdout F one\n2024-01-01T00:00:01.000000000Z stderr P tw\n\
        2024-01-01T00:00:01.000000000Z stderr F o\n2024-01-01T00:00:02.000000000Z stdout F three\n";

    #[track_caller]
    fn check(options: Options, expect: &str) {
        assert_eq!(String::from_utf8_lossy(&Format::new(options).format(LOG).0), expect);
    }

    #[test]
    fn log_lines_are_formatted_as_the_options_request() {
        check(Options::default(), "one\ntwo\nthree\n");
        check(Options { stream: Some("stderr".into()), ..Default::default() }, "two\n");
        check(Options { limit_bytes: Some(5), ..Default::default() }, "one\nt");
        let since = "2024-01-01T00:00:02Z".parse().ok();
        check(Options { since, timestamps: true, ..Default::default() }, "2024-01-01T00:00:02.000000000Z three\n");
    }

    #[tokio::test]
    async fn tail_offset_is_the_position_at_which_the_last_n_lines_of_a_log_begin() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("log");
        std::fs::write(&path, b"a\nbb\nccc\n").expect("written");
        let mut file = File::open(&path).await.expect("opened");
        for (lines, expect) in [(0, 9), (1, 5), (2, 2), (3, 0), (9, 0)] {
            assert_eq!(tail_offset(&mut file, 9, lines).await.expect("an offset"), expect, "{lines}");
        }
    }

    #[test]
    fn log_timestamps_have_a_fixed_width() {
        for (written, shown) in [
            ("2024-01-01T00:00:02Z", "2024-01-01T00:00:02.000000000Z"),
            ("2024-01-01T00:00:02.05Z", "2024-01-01T00:00:02.050000000Z"),
            ("2024-01-01T00:00:02.123456789-07:00", "2024-01-01T00:00:02.123456789-07:00"),
            ("2024-01-01T00:00:02+01:00", "2024-01-01T00:00:02.000000000+01:00"),
        ] {
            assert_eq!(with_nine_digits(written), shown);
        }
    }
}
