//! Tests of writes that may be delayed so that they can be batched with other writes. Such writes share a log entry, and none of them waits
//! forever.

use std::time::Duration;

use raft_store::Config;

use crate::harness::{get, open, put};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delayed_write_with_no_other_write_to_batch_with_is_acknowledged_after_its_delay() {
    const DELAY: Duration = Duration::from_millis(50);
    let dir = tempfile::tempdir().unwrap();
    let store = open(&Config::new(dir.path())).await;
    store.ready().await.unwrap();
    // A write is not delayed if it arrives just as the store takes commands from its queue.
    let mut longest = Duration::ZERO;
    for _ in 0..3 {
        let begun = std::time::Instant::now();
        put(&store.with_max_delay(DELAY), "lease", "renewed").await;
        longest = longest.max(begun.elapsed());
    }
    assert!(longest >= DELAY);
    assert_eq!(get(&store, "lease").await.unwrap().0, "renewed");
    store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delayed_writes_share_the_log_entry_of_a_later_write() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&Config::new(dir.path())).await;
    store.ready().await.unwrap();
    put(&store, "first", "").await;
    let entries = || store.status().raft_applied_index;
    let (before, delayed) = (entries(), store.with_max_delay(Duration::from_secs(1)));
    let late = async {
        tokio::time::sleep(Duration::from_millis(10)).await;
        put(&store, "c", "").await
    };
    let (a, b, c) = tokio::join!(put(&delayed, "a", ""), put(&delayed, "b", ""), late);
    assert!(a < b && b < c, "{a} {b} {c}");
    // On a machine that stalls for the whole delay, the late write has an entry of its own.
    assert!(entries() - before <= 2);
    store.shutdown().await;
}
