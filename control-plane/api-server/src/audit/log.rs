//! The audit log's file. One thread writes the lines from a bounded queue, and rotates full files.
//!
//! Upstream: `staging/src/k8s.io/apiserver/plugin/pkg/audit/log`.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use flate2::Compression;
use flate2::write::GzEncoder;
use health::LastFailure;
use jiff::Timestamp;
use jiff::civil::DateTime;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::webhook::WebhookBackend;
use super::{AuditConfig, AuditError, ERRORS, EVENTS};

/// The maximum number of audit log lines that wait to be written, as in upstream's batch mode.
const QUEUE_LIMIT: usize = 10_000;
/// The maximum total size of the audit log lines that wait to be written. One line may hold a whole list response.
const QUEUE_BYTES_LIMIT: usize = 64 << 20;
/// The number of bytes of audit lines that are written to the file in one batch.
const BATCH_BYTES: usize = 1 << 20;
/// How long the audit log's writer thread collects lines once several have arrived together, because waking the thread for each line costs
/// more than writing it. After a lone line, the wait would only be a second wake-up.
const BATCH_WAIT: Duration = Duration::from_millis(5);
const MEGABYTE: u64 = 1 << 20;
const DAY: Duration = Duration::from_secs(24 * 3600);
/// The format of the time in the name of a rotated file.
const BACKUP_TIME: &str = "%Y-%m-%dT%H-%M-%S%.3f";

enum Message {
    Line(Vec<u8>),
    Flush(oneshot::Sender<()>),
}

/// The sending end of the audit log's queue. Cheap to clone.
#[derive(Clone)]
pub(super) struct Log {
    queue: mpsc::Sender<Message>,
    /// The total size in bytes of the audit log lines that wait to be written.
    bytes: Arc<AtomicUsize>,
    /// Why the last lines were lost, if they were.
    pub(super) loss: Arc<LastFailure>,
    pub(super) webhook: Option<Arc<WebhookBackend>>,
}

impl Log {
    pub(super) fn open(config: &AuditConfig) -> Result<(Self, LogWriter), AuditError> {
        let failed = |source| AuditError::Write { path: config.path.clone(), source };
        let output = Output::open(config).map_err(failed)?;
        let (queue, lines) = mpsc::channel(QUEUE_LIMIT);
        let bytes = Arc::new(AtomicUsize::new(0));
        let loss = Arc::new(LastFailure::default());
        let writer =
            LogWriter { state: Arc::new(Mutex::new((lines, output))), bytes: bytes.clone(), loss: loss.clone() };
        let webhook = config.webhook.clone().map(|config| Arc::new(WebhookBackend::new(config)));
        Ok((Self { queue, bytes, loss, webhook }, writer))
    }

    /// Queues a line for the audit log. The line must end with its line feed.
    pub(super) fn write(&self, line: Vec<u8>) {
        EVENTS.with([]).inc();
        if let Some(webhook) = &self.webhook {
            webhook.push(&line);
        }
        let length = line.len();
        let waiting = self.bytes.fetch_add(length, Ordering::Relaxed);
        // An empty queue takes any line.
        let fits = waiting == 0 || waiting + length <= QUEUE_BYTES_LIMIT;
        if fits && self.queue.try_send(Message::Line(line)).is_ok() {
            return;
        }
        self.bytes.fetch_sub(length, Ordering::Relaxed);
        self.loss.set("audit events are dropped, because the log is written too slowly".into());
        ERRORS.with([]).inc();
        if ERRORS.with([]).get() == 1 {
            tracing::error!("audit log queue is full; dropping events");
        }
    }

    pub(super) async fn flush(&self) {
        let (done, written) = oneshot::channel();
        if self.queue.send(Message::Flush(done)).await.is_ok() {
            let _ = written.await;
        }
    }
}

/// The receiving end of the audit log's queue. It outlives the writer thread, so that a restart after a panic finds the queued lines.
#[derive(Clone)]
pub(crate) struct LogWriter {
    state: Arc<Mutex<(mpsc::Receiver<Message>, Output)>>,
    loss: Arc<LastFailure>,
    bytes: Arc<AtomicUsize>,
}

impl LogWriter {
    /// Starts the audit log's writer thread at once, and returns a future that ends or panics when the thread does. Dropping the future
    /// leaves the thread running until every [`Log`] is dropped, so that a shutdown can flush the log.
    pub fn spawn(self) -> impl Future<Output = ()> {
        let (ended, outcome) = oneshot::channel();
        let thread = std::thread::Builder::new().name("audit".into());
        let spawned = thread.spawn(move || {
            let _ = ended.send(catch_unwind(AssertUnwindSafe(|| {
                let (lines, output) = &mut *self.state.lock();
                write(lines, &self.bytes, &self.loss, output);
            })));
        });
        if let Err(error) = spawned {
            tracing::error!(%error, "failed to start the audit log's writer thread");
        }
        async {
            if let Ok(Err(panic)) = outcome.await {
                resume_unwind(panic);
            }
        }
    }
}

fn write(lines: &mut mpsc::Receiver<Message>, bytes: &AtomicUsize, loss: &LastFailure, output: &mut Output) {
    let mut batch = Vec::new();
    while let Some(message) = lines.blocking_recv() {
        let mut waiting = Vec::new();
        let is_alone = lines.is_empty();
        let mut next = Some(message);
        while let Some(message) = next {
            match message {
                Message::Line(line) => {
                    bytes.fetch_sub(line.len(), Ordering::Relaxed);
                    batch.extend_from_slice(&line);
                }
                Message::Flush(done) => waiting.push(done),
            }
            next = if batch.len() < BATCH_BYTES { lines.try_recv().ok() } else { None };
        }
        if let Err(error) = output.write(&batch) {
            ERRORS.with([]).inc();
            tracing::error!(%error, "failed to write audit log; events are lost");
            loss.set(format!("audit events are lost, because the log cannot be written: {error}"));
        } else if !batch.is_empty() {
            loss.clear();
        }
        let is_behind = batch.len() >= BATCH_BYTES;
        batch.clear();
        batch.shrink_to(BATCH_BYTES / 16);
        for done in waiting {
            let _ = done.send(());
        }
        if !is_behind && !is_alone {
            #[expect(clippy::disallowed_methods, reason = "a thread of its own")]
            std::thread::sleep(BATCH_WAIT);
        }
    }
}

enum Output {
    None,
    Standard,
    File(LogFile),
}

impl Output {
    fn open(config: &AuditConfig) -> io::Result<Self> {
        if config.path.as_os_str().is_empty() {
            return Ok(Self::None);
        }
        if config.path == Path::new("-") {
            return Ok(Self::Standard);
        }
        let (file, inode) = open(&config.path)?;
        Ok(Self::File(LogFile { config: config.clone(), file, inode, is_at_line_start: false }))
    }

    fn write(&mut self, lines: &[u8]) -> io::Result<()> {
        match self {
            Self::None => Ok(()),
            Self::Standard => {
                let mut output = io::stdout().lock();
                output.write_all(lines)?;
                output.flush()
            }
            Self::File(file) => file.write(lines),
        }
    }
}

struct LogFile {
    config: AuditConfig,
    file: File,
    inode: Inode,
    /// Whether the last write to this file is known to be complete. A loss of power or a full disk can leave a part of a line.
    is_at_line_start: bool,
}

/// The device and the inode number of a file.
type Inode = (u64, u64);

/// Opens the log file, and returns it with its inode. Only its owner may read it, because it shows every user's actions.
fn open(path: &Path) -> io::Result<(File, Inode)> {
    if let Some(folder) = path.parent() {
        DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    }
    let file = OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
    let metadata = file.metadata()?;
    Ok((file, (metadata.dev(), metadata.ino())))
}

/// Returns whether the last of the file's `size` bytes is not a line feed. Returns false if the file is empty or cannot be read.
fn ends_within_a_line(path: &Path, size: u64) -> bool {
    let mut last = [0];
    size > 0 && File::open(path).and_then(|file| file.read_exact_at(&mut last, size - 1)).is_ok() && last != *b"\n"
}

impl LogFile {
    fn write(&mut self, lines: &[u8]) -> io::Result<()> {
        // Another program, such as logrotate, may have moved, deleted or truncated the file.
        let size = match fs::metadata(&self.config.path) {
            Ok(found) if (found.dev(), found.ino()) == self.inode => found.len(),
            _ => {
                (self.file, self.inode) = open(&self.config.path)?;
                self.is_at_line_start = false;
                self.file.metadata()?.len()
            }
        };
        let is_torn = !std::mem::take(&mut self.is_at_line_start) && ends_within_a_line(&self.config.path, size);
        let ended = if is_torn { self.file.write_all(b"\n") } else { Ok(()) };
        let limit = self.config.max_size_megabytes.saturating_mul(MEGABYTE);
        if limit > 0 && size > 0 && size + lines.len() as u64 > limit {
            // It goes ahead even if the line could not be ended, because it may free space.
            self.rotate()?;
        } else {
            ended?;
        }
        self.file.write_all(lines)?;
        self.is_at_line_start = true;
        Ok(())
    }

    fn rotate(&mut self) -> io::Result<()> {
        let path = &self.config.path;
        let backup = backup_name(path, Timestamp::now());
        fs::rename(path, &backup)?;
        (self.file, self.inode) = open(path)?;
        if self.config.compress
            && let Err(error) = compress(&backup)
        {
            tracing::warn!(%error, "failed to compress a rotated audit log");
        }
        if let Err(error) = self.forget_old() {
            tracing::warn!(%error, "failed to delete old audit logs");
        }
        Ok(())
    }

    fn forget_old(&self) -> io::Result<()> {
        let mut backups = backups(&self.config.path)?;
        backups.sort();
        let too_many = match self.config.max_backups {
            0 => 0,
            kept => backups.len().saturating_sub(kept),
        };
        let age = u32::try_from(self.config.max_age_days).unwrap_or(u32::MAX);
        for (at, backup) in backups.iter().enumerate() {
            let is_old = age > 0
                && fs::metadata(backup)?
                    .modified()?
                    .checked_add(DAY.saturating_mul(age))
                    .is_some_and(|end| end < SystemTime::now());
            if at < too_many || is_old {
                fs::remove_file(backup)?;
            }
        }
        Ok(())
    }
}

/// Replaces a file by `FILE.gz`. The file stays until its copy is on disk.
fn compress(path: &Path) -> io::Result<()> {
    let mut packed = path.to_owned();
    packed.as_mut_os_string().push(".gz");
    let mut encoder = GzEncoder::new(open(&packed)?.0, Compression::fast());
    let copied = io::copy(&mut File::open(path)?, &mut encoder).and_then(|_| encoder.finish()?.sync_all());
    fs::remove_file(if copied.is_ok() { path } else { &packed })?;
    copied
}

fn parts(path: &Path) -> (String, String) {
    let text = |part: Option<&std::ffi::OsStr>| part.unwrap_or_default().to_string_lossy().into_owned();
    let extension = match path.extension() {
        Some(extension) => format!(".{}", text(Some(extension))),
        None => String::new(),
    };
    (format!("{}-", text(path.file_stem())), extension)
}

/// Returns the name of a rotated file in upstream's format, such as `audit-2026-01-02T03-04-05.678.log`.
fn backup_name(path: &Path, now: Timestamp) -> PathBuf {
    let (stem, extension) = parts(path);
    let time = now.strftime(BACKUP_TIME);
    path.with_file_name(format!("{stem}{time}{extension}"))
}

fn backups(path: &Path) -> io::Result<Vec<PathBuf>> {
    let (stem, extension) = parts(path);
    let directory = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    let is_backup = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let middle = name.strip_prefix(&stem).and_then(|n| n.trim_end_matches(".gz").strip_suffix(&extension));
        middle.is_some_and(|time| DateTime::strptime(BACKUP_TIME, time).is_ok())
    };
    let paths = fs::read_dir(directory)?.map(|entry| entry.map(|e| e.path()));
    let paths: Vec<PathBuf> = paths.collect::<io::Result<_>>()?;
    Ok(paths.into_iter().filter(is_backup).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(path: PathBuf) -> AuditConfig {
        AuditConfig {
            policy_file: None,
            path,
            max_size_megabytes: 1,
            max_age_days: 0,
            max_backups: 2,
            compress: false,
            webhook: None,
        }
    }

    #[test]
    fn audit_log_continues_at_its_path_after_another_program_has_changed_the_file() {
        let changes: [fn(&Path) -> io::Result<()>; 4] = [
            |path| fs::rename(path, path.with_extension("1")),
            |path| fs::remove_file(path).and_then(|()| fs::write(path, "")),
            |path| fs::write(path, ""),
            |path| fs::remove_dir_all(path.parent().expect("a directory")),
        ];
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("logs/audit.log");
        let mut output = Output::open(&config(path.clone())).expect("opens");
        let line = vec![b'x'; 700 << 10];
        for change in changes {
            change(&path).expect("changed");
            output.write(&line).expect("written");
            assert_eq!(fs::read(&path).expect("there").len(), line.len());
            assert!(backups(&path).expect("listed").is_empty());
        }
    }

    #[test]
    fn first_audit_event_after_a_start_has_a_line_of_its_own() {
        for (found, expected) in [("", ""), ("{}\n", "{}\n"), ("{\"ki", "{\"ki\n"), ("{}\n\0\0", "{}\n\0\0\n")] {
            let directory = tempfile::tempdir().expect("a directory");
            let path = directory.path().join("audit.log");
            fs::write(&path, found).expect("written");
            let mut output = Output::open(&config(path.clone())).expect("opens");
            output.write(b"one\n").expect("written");
            output.write(b"two\n").expect("written");
            assert_eq!(fs::read_to_string(&path).expect("there"), format!("{expected}one\ntwo\n"));
        }
    }

    #[test]
    fn audit_event_after_a_failed_write_has_a_line_of_its_own() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("audit.log");
        let Output::File(mut log) = Output::open(&config(path.clone())).expect("opens") else {
            panic!("a file");
        };
        log.write(b"one\n").expect("written");
        let mut writable = std::mem::replace(&mut log.file, File::open(&path).expect("there"));
        log.write(b"two\n").expect_err("the file is read-only");
        writable.write_all(b"tw").expect("the part that a full disk takes");
        log.file = writable;
        log.write(b"three\n").expect("written");
        assert_eq!(fs::read_to_string(&path).expect("there"), "one\ntw\nthree\n");
    }

    #[test]
    fn rotated_audit_log_ends_with_a_line_feed_after_a_torn_write() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("audit.log");
        fs::write(&path, vec![b'x'; MEGABYTE as usize]).expect("written");
        let config = AuditConfig { max_size_megabytes: 1, compress: false, ..config(path.clone()) };
        Output::open(&config).expect("opens").write(b"one\n").expect("written");
        assert!(fs::read(&backups(&path).expect("listed")[0]).expect("there").ends_with(b"x\n"));
    }

    #[test]
    fn audit_log_is_rotated_even_if_its_torn_line_cannot_be_ended() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("audit.log");
        fs::write(&path, vec![b'x'; MEGABYTE as usize]).expect("written");
        let config = AuditConfig { max_size_megabytes: 1, ..config(path.clone()) };
        let Output::File(mut log) = Output::open(&config).expect("opens") else {
            panic!("a file");
        };
        log.file = File::options().write(true).open("/dev/full").expect("there");
        log.write(b"one\n").expect("written");
        assert_eq!(fs::read_to_string(&path).expect("there"), "one\n");
    }

    #[test]
    fn audit_log_with_a_maximum_size_of_zero_is_not_rotated() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("audit.log");
        let mut output = Output::open(&AuditConfig { max_size_megabytes: 0, ..config(path.clone()) }).expect("opens");
        let line = vec![b'x'; 700 << 10];
        output.write(&line).expect("written");
        output.write(&line).expect("written");
        assert_eq!(fs::read(&path).expect("there").len(), 2 * line.len());
    }

    #[tokio::test]
    async fn lost_audit_events_are_reported_until_one_is_written() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("audit.log");
        let (log, writer) = Log::open(&config(path.clone())).expect("opens");
        drop(writer.spawn());
        fs::remove_file(&path).and_then(|()| fs::create_dir(&path)).expect("replaced");
        log.write(b"lost\n".to_vec());
        log.flush().await;
        assert!(log.loss.recent_cause().is_some());
        fs::remove_dir(&path).expect("removed");
        log.write(b"kept\n".to_vec());
        log.flush().await;
        assert_eq!(log.loss.recent_cause(), None);
    }

    #[test]
    fn full_audit_log_files_are_rotated_and_the_oldest_are_deleted() {
        let directory = tempfile::tempdir().expect("directory");
        let config = config(directory.path().join("audit.log"));
        for day in 1..=3 {
            let old = directory.path().join(format!("audit-2020-01-0{day}T00-00-00.000.log"));
            fs::write(old, "old").expect("write");
        }
        fs::write(directory.path().join("audit-notes.log"), "mine").expect("write");
        let Output::File(mut file) = Output::open(&config).expect("opens") else {
            panic!("a file");
        };
        let line = vec![b'x'; 700 << 10];
        file.write(&line).expect("write");
        file.write(&line).expect("write");
        let mut names: Vec<String> = fs::read_dir(directory.path())
            .expect("list")
            .map(|e| e.expect("entry").file_name().to_string_lossy().into_owned())
            .collect();
        names.sort();
        assert_eq!(names.len(), 4, "{names:?}");
        assert_eq!(names[0], "audit-2020-01-03T00-00-00.000.log");
        assert_eq!((names[2].as_str(), names[3].as_str()), ("audit-notes.log", "audit.log"));
        let size = fs::metadata(&config.path).expect("there").len();
        assert_eq!(size, line.len() as u64);
    }

    #[test]
    fn rotated_audit_log_files_have_the_same_name_format_as_upstream() {
        let time: Timestamp = "2026-01-02T03:04:05.678Z".parse().expect("a time");
        assert_eq!(backup_name(Path::new("/a/audit.log"), time), Path::new("/a/audit-2026-01-02T03-04-05.678.log"));
    }

    #[test]
    fn gzipped_audit_log_file_keeps_its_content_and_is_listed_among_the_rotated_files() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("audit.log");
        let backup = backup_name(&path, Timestamp::now());
        fs::write(&backup, "line").expect("written");
        fs::write(directory.path().join("audit-2023-archive.log"), "mine").expect("written");
        compress(&backup).expect("compressed");
        let packed = backup.with_extension("log.gz");
        let text = flate2::read::GzDecoder::new(File::open(&packed).expect("there"));
        assert_eq!(io::read_to_string(text).expect("gzip"), "line");
        assert_eq!(backups(&path).expect("listed"), [packed]);
    }
}
