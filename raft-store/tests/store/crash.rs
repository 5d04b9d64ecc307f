//! Tests that after a power loss, a disk failure or damage to files, no acknowledged write is lost and no damaged data is served.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use bytes::Bytes;
use raft_store::*;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

const CHILD: &str = "RAFT_STORE_CRASH_CHILD";
const SEGMENT: &str = "log/0000000000000001.log";

async fn open(dir: &Path) -> Store {
    let opened = Store::open(Config::new(dir)).await;
    opened.expect("the store opens")
}

async fn put(store: &Store, key: &str, value: Vec<u8>) -> i64 {
    let request = PutRequest { key: Bytes::copy_from_slice(key.as_bytes()), value: value.into(), ..Default::default() };
    store.put(request).await.expect("the put succeeds").revision
}

async fn all(store: &Store) -> Result<RangeResponse, Error> {
    let request = RangeRequest { range: KeyRange::all(), ..Default::default() };
    store.range(request).await
}

/// The revision of the newest acknowledged write of each key.
type Acknowledged = BTreeMap<String, i64>;

async fn check(dir: &Path, acknowledged: &Acknowledged, what: &str) {
    let store = open(dir).await;
    let response = all(&store).await.expect("the range succeeds");
    for (key, revision) in acknowledged {
        let kv = response.kvs.iter().find(|kv| kv.key == key.as_bytes());
        let found = kv.map_or(0, |kv| kv.mod_revision);
        assert!(found >= *revision, "{what}: {key} was acknowledged at {revision}, found {found}");
    }
    store.hash_kv(0).await.expect("the history is whole");
    let next = put(&store, "after", b"x".to_vec()).await;
    assert_eq!(next, response.revision + 1, "{what}");
    store.shutdown().await;
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory is made");
    for entry in fs::read_dir(from).expect("a directory") {
        let entry = entry.expect("an entry");
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), &target);
        } else if entry.file_name() != "ballast" {
            fs::copy(entry.path(), target).expect("a file is copied");
        }
    }
}

/// Returns the offset at which the records in a log segment end. The segment's file must not be a reused one, because only a new file is
/// filled with zeros after its records.
fn end_of_log(bytes: &[u8]) -> usize {
    let last = bytes.iter().rposition(|byte| *byte != 0).expect("a record");
    (last + 1).next_multiple_of(8)
}

/// A recording for crash tests. It holds a member's data directory as it was after one flush of its state, and its Raft log as it was after
/// each write that was acknowledged since that flush.
struct Recorded {
    base: PathBuf,
    log: Vec<u8>,
    /// One entry for each write that the recorded member acknowledged. It holds the offset at which the durable Raft log ended at that
    /// moment, and all writes that had been acknowledged by then.
    acknowledged: Vec<(usize, Acknowledged)>,
}

async fn record(dir: &Path) -> Recorded {
    let (live, base) = (dir.join("live"), dir.join("base"));
    let store = open(&live).await;
    for n in 0..10 {
        put(&store, &format!("early{n}"), vec![b'v'; 100]).await;
    }
    store.shutdown().await;
    drop(store);
    // What a power loss leaves of the state: what was flushed. The rest is in the log.
    copy(&live, &base);
    let store = open(&live).await;
    let mut known = Acknowledged::new();
    let mut acknowledged = Vec::new();
    let mut random = StdRng::seed_from_u64(5);
    for n in 0..24 {
        let key = format!("k{}", n % 7);
        let bytes = random.random_range(0..3000);
        let revision = put(&store, &key, vec![b'v'; bytes]).await;
        known.insert(key, revision);
        let log = fs::read(live.join(SEGMENT)).expect("the log is there");
        acknowledged.push((end_of_log(&log), known.clone()));
    }
    let log = fs::read(live.join(SEGMENT)).expect("the log is there");
    store.shutdown().await;
    Recorded { base, log, acknowledged }
}

impl Recorded {
    /// Copies the member's data directory, as it was when the state was last flushed, to `to`. The copy's log segment is then overwritten
    /// with `log`.
    fn with_log(&self, to: &Path, log: &[u8]) {
        let _ = fs::remove_dir_all(to);
        copy(&self.base, to);
        let mut padded = log.to_vec();
        padded.resize(self.log.len(), 0);
        fs::write(to.join(SEGMENT), padded).expect("the log is written");
    }
}

/// self-repair.md: "A member acknowledges a write only when it is on disk".
#[tokio::test(flavor = "multi_thread")]
async fn power_loss_at_any_point_of_a_log_write_loses_no_acknowledged_write() {
    let dir = tempfile::tempdir().unwrap();
    let recorded = record(dir.path()).await;
    let to = dir.path().join("after");
    let mut random = StdRng::seed_from_u64(11);
    for round in 0..24 {
        let at = random.random_range(1..recorded.acknowledged.len());
        let (synced, known) = &recorded.acknowledged[at - 1];
        let end = recorded.acknowledged[at].0;
        // What was written behind the last sync is there up to some byte, or only some of its sectors are.
        let mut log = recorded.log[..end].to_vec();
        let what = if round % 2 == 0 {
            let cut = random.random_range(*synced..end);
            log.truncate(cut);
            format!("cut at {cut}, synced to {synced}")
        } else {
            for sector in log[*synced..].chunks_mut(512) {
                if random.random() {
                    sector.fill(if random.random() { 0 } else { 0xa5 });
                }
            }
            format!("torn between {synced} and {end}")
        };
        recorded.with_log(&to, &log);
        check(&to, known, &what).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn store_with_a_damaged_raft_log_reports_the_damage_and_does_not_open() {
    let dir = tempfile::tempdir().unwrap();
    let recorded = record(dir.path()).await;
    let to = dir.path().join("damaged");
    let mut random = StdRng::seed_from_u64(3);
    let last = recorded.acknowledged[recorded.acknowledged.len() - 2].0;
    for _ in 0..8 {
        let at = random.random_range(0..last);
        let mut log = recorded.log.clone();
        log[at] ^= 0x20;
        recorded.with_log(&to, &log);
        match Store::open(Config::new(&to)).await {
            Err(OpenError::LogCorrupt { file, offset, .. }) => {
                assert_eq!(file, to.join(SEGMENT));
                assert!(offset <= at as u64, "byte {at} named as {offset}");
            }
            Err(error) => panic!("byte {at}: {error}"),
            // Padding between records is not summed: then nothing is missing.
            Ok(store) => {
                let (_, known) = recorded.acknowledged.last().unwrap();
                assert!(store.revision() >= *known.values().max().unwrap(), "byte {at}");
                store.shutdown().await;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_to_the_state_database_is_reported_and_no_wrong_data_is_served() {
    let dir = tempfile::tempdir().unwrap();
    let live = dir.path().join("live");
    let store = open(&live).await;
    for n in 0..400 {
        put(&store, &format!("k{n}"), vec![n as u8; 2000]).await;
    }
    let expected = all(&store).await.unwrap().kvs;
    store.shutdown().await;
    drop(store);
    let to = dir.path().join("damaged");
    let mut named = 0;
    for table in fs::read_dir(live.join("state")).unwrap() {
        let name = table.unwrap().file_name();
        if !name.to_string_lossy().ends_with(".sst") {
            continue;
        }
        let _ = fs::remove_dir_all(&to);
        copy(&live, &to);
        let path = to.join("state").join(&name);
        let mut bytes = fs::read(&path).unwrap();
        let middle = bytes.len() / 3;
        bytes[middle] ^= 0x40;
        fs::write(&path, &bytes).unwrap();
        let error = match Store::open(Config::new(&to)).await {
            Err(error) => error.to_string(),
            Ok(store) => {
                let response = all(&store).await;
                store.shutdown().await;
                match response {
                    // The damage is in another family: what is served is right.
                    Ok(response) => {
                        assert_eq!(response.kvs, expected);
                        continue;
                    }
                    Err(error) => {
                        assert_eq!(error.code(), Code::DataLoss);
                        error.to_string()
                    }
                }
            }
        };
        // RocksDB names no table for damage in its block of properties.
        let is_named = error.contains(&*name.to_string_lossy());
        assert!(is_named || error.contains("Corruption"), "{error}");
        named += usize::from(is_named);
    }
    assert!(named > 0, "no damage was met");
}

/// Runs in the child process: puts keys and prints each acknowledged write, until the process ends.
async fn child(spec: &str) {
    let (kind, dir) = spec.split_once(':').expect("KIND:DIR");
    let mut config = Config::new(dir);
    config.disk_reserve_bytes = 0;
    let store = Store::open(config).await.expect("the store opens");
    match kind {
        "sync" => fault::fail_log_sync_after(30),
        "clean" => fault::fail_cleaning(),
        _ => drop(tokio::spawn(die_when_waiting(store.clone()))),
    }
    for n in 0..100_000 {
        let key = format!("k{}", n % 50);
        let value = (0..20_000).map(|_| rand::random()).collect();
        let request = PutRequest { key: key.clone().into(), value, ..Default::default() };
        let Ok(response) = store.put(request).await else {
            // The process is about to end.
            std::future::pending::<()>().await;
            unreachable!()
        };
        let line = format!("acked {} {key}\n", response.revision);
        let mut out = std::io::stdout().lock();
        out.write_all(line.as_bytes()).expect("the parent listens");
        drop(out);
        if kind == "clean" && n == 30 {
            // Would wait forever if the process went on.
            let compacted = store.compact(response.revision, true).await;
            unreachable!("nothing was cleaned: {compacted:?}");
        }
    }
}

async fn die_when_waiting(store: Store) {
    while !store.disk_status().is_waiting {
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    eprintln!("a write waits for space");
    // Without the handlers of an exit, which would wait for RocksDB's threads.
    let _ = Command::new("sh").args(["-c", "kill -KILL $PPID"]).status();
}

/// Runs the child process until it exits by itself, and returns the writes that it acknowledged and its output.
fn run_child(test: &str, spec: &str) -> (Acknowledged, String) {
    let program = std::env::current_exe().expect("this test is a program");
    let mut command = Command::new(program);
    command.args(["--exact", "--nocapture", &format!("crash::{test}")]);
    command.env(CHILD, spec).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut process: Child = command.spawn().expect("the child starts");
    let mut errors = process.stderr.take().expect("it is piped");
    let said = std::thread::spawn(move || {
        let mut text = String::new();
        errors.read_to_string(&mut text).map(|_| text)
    });
    let mut acknowledged = Acknowledged::new();
    let out = BufReader::new(process.stdout.take().expect("it is piped"));
    for line in out.lines().map_while(Result::ok) {
        let words: Vec<&str> = line.split(' ').collect();
        if let ["acked", revision, key] = words[..] {
            let revision = revision.parse().expect("a revision");
            acknowledged.insert(key.to_owned(), revision);
        }
    }
    let status = process.wait().expect("the child ends");
    let said = said.join().expect("no panic").expect("it is read");
    let killed = spec.starts_with("full:");
    assert_eq!(status.code(), (!killed).then_some(1), "{said}");
    (acknowledged, said)
}

#[test]
fn store_process_exits_when_a_disk_sync_fails() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    if let Ok(spec) = std::env::var(CHILD) {
        return runtime.block_on(child(&spec));
    }
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("data");
    let spec = format!("sync:{}", path.display());
    let (acknowledged, said) = run_child("store_process_exits_when_a_disk_sync_fails", &spec);
    let expect = "writing the Raft log failed: Input/output error (os error 5); ending";
    assert!(said.contains(expect), "{said}");
    assert!(acknowledged.len() > 10);
    runtime.block_on(check(&path, &acknowledged, "after a failed sync"));
}

#[test]
fn a_failed_cleanup_after_a_compaction_ends_the_process() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    if let Ok(spec) = std::env::var(CHILD) {
        return runtime.block_on(child(&spec));
    }
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("data");
    let spec = format!("clean:{}", path.display());
    let (acknowledged, said) = run_child("a_failed_cleanup_after_a_compaction_ends_the_process", &spec);
    let expect = "cleaning up after a compaction failed: Input/output error (os error 5); ending";
    assert!(said.contains(expect), "{said}");
    assert_eq!(acknowledged.len(), 31);
    // The next run cleans up.
    runtime.block_on(check(&path, &acknowledged, "after a failed cleaning"));
}

#[test]
fn a_member_that_dies_while_it_waits_for_space_loses_nothing() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    if let Ok(spec) = std::env::var(CHILD) {
        return runtime.block_on(child(&spec));
    }
    let disk = testbed_core::fill_disk::SmallDisk::mount(60 << 20).unwrap();
    let path = disk.path().join("data");
    let spec = format!("full:{}", path.display());
    let test = "a_member_that_dies_while_it_waits_for_space_loses_nothing";
    let (acknowledged, said) = run_child(test, &spec);
    assert!(said.contains("a write waits for space") && acknowledged.len() > 10, "{said}");
    disk.resize(300 << 20).unwrap();
    runtime.block_on(check(&path, &acknowledged, "after a full disk"));
}
