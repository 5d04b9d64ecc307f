//! Tests with a transaction of 2 KB whose ranges return gigabytes: it is rejected, and a log that holds one is replayed in little memory.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use openraft::storage::{IOFlushed, RaftLogReader, RaftLogStorage};
use openraft::type_config::TypeConfigExt;

use crate::command::{Batch, Command, Origin};
use crate::data_dir::DataDir;
use crate::log::LogStorage;
use crate::raft::{Entry, Payload, TypeConfig, log_id};
use crate::*;

const VALUE_BYTES: usize = 1024 * 1024;
const KEYS: usize = 42;
const RANGES: usize = 110;

async fn open(path: &Path) -> Store {
    Store::open(Config::new(path)).await.expect("the store opens")
}

fn put(key: impl Into<Bytes>, bytes: usize) -> PutRequest {
    PutRequest { key: key.into(), value: vec![7; bytes].into(), ..Default::default() }
}

fn everything() -> RequestOp {
    RequestOp::Range(RangeRequest { range: KeyRange::prefix("large/"), ..Default::default() })
}

fn reads_much(ops: Vec<RequestOp>) -> TxnRequest {
    let success = ops.into_iter().chain((0..RANGES).map(|_| everything()));
    TxnRequest { success: success.collect(), ..Default::default() }
}

/// Appends an entry to a stopped member's log, as the member would have done as leader in an earlier run.
async fn append(path: &Path, command: Command) {
    let data_dir = DataDir::open_existing(path).unwrap().unwrap();
    let member = data_dir.identity.member_id;
    let mut log = LogStorage::open(
        &data_dir.log(),
        limits::LOG_SEGMENT_BYTES,
        member,
        Default::default(),
        Default::default(),
        Arc::new(AtomicBool::new(true)),
    )
    .unwrap();
    let vote = log.reader().read_vote().await.unwrap().unwrap();
    let last = log.get_log_state().await.unwrap().last_log_id.unwrap();
    let origin = Origin { member, boot: 1, sequence: 1 };
    let batch = Batch { origin, commands: vec![command] };
    let entry = Entry { log_id: log_id(vote.leader_id.term, last.index + 1), payload: Payload::Normal(batch.into()) };
    let (done, flushed) = TypeConfig::oneshot();
    log.append([entry], IOFlushed::signal(done)).await.unwrap();
    flushed.await.unwrap().unwrap();
}

/// Returns the peak memory usage of this process since the peak was last reset.
fn peak_bytes() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kilobytes = line.unwrap().trim().trim_end_matches(" kB");
    1024 * kilobytes.parse::<usize>().unwrap()
}

#[tokio::test]
async fn log_with_a_transaction_that_has_a_huge_response_is_replayed_in_little_memory() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).await;
    for number in 0..KEYS {
        let request = put(format!("large/{number}"), VALUE_BYTES);
        store.put(request).await.unwrap();
    }
    let revision = store.revision();
    for ops in [vec![], vec![RequestOp::Put(put("refused", 1))]] {
        let refused = store.txn(reads_much(ops)).await;
        assert_eq!(refused, Err(Error::AnswerTooLarge));
    }
    assert_eq!(store.revision(), revision, "nothing was changed");
    let response =
        store.txn(TxnRequest { success: vec![RequestOp::Put(put("taken", 1)), everything()], ..Default::default() });
    let response = response.await.unwrap();
    let ResponseOp::Range(all) = &response.responses[1] else { panic!("another answer") };
    assert_eq!(all.kvs.len(), KEYS);
    drop(response);
    store.shutdown().await;
    drop(store);

    let command = Command::Txn(reads_much(vec![RequestOp::Put(put("replayed", 1))]));
    append(folder.path(), command).await;
    // Forgets the peak so far.
    std::fs::write("/proc/self/clear_refs", "5").unwrap();
    let before = peak_bytes();
    let store = open(folder.path()).await;
    let request = RangeRequest { range: KeyRange::single("replayed"), ..Default::default() };
    assert_eq!(store.range(request).await.unwrap().count, 1);
    assert_eq!(store.revision(), revision + 2);
    // Other tests of the process take some, too: the responses would be 4.6 GB.
    let took = peak_bytes().saturating_sub(before);
    assert!(took < 1 << 30, "{took} bytes");
    store.shutdown().await;
}
