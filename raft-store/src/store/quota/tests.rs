//! Tests of the count and the allowance, with states that are changed as version 0.5 changes them.

use super::*;
use crate::PutRequest;
use crate::command::Command;
use crate::mvcc::apply::{Effects, Mvcc, Respond};
use crate::mvcc::compact::{self, Cleaned};

const KIB: u64 = 1 << 10;

fn put_uncounted(engine: &Engine, bytes: u64) {
    let mut mvcc = Mvcc::load(engine).unwrap();
    let mut writes = WriteSet::default();
    let put = PutRequest { key: "k".into(), value: vec![0; bytes as usize].into(), ..Default::default() };
    mvcc.apply(engine, &mut writes, &mut Effects::default(), 1, Command::Put(put), Respond::Unwanted).unwrap().unwrap();
    mvcc.save(&mut writes);
    engine.commit(&writes).unwrap();
}

/// Returns the KiB in use, and the quota in effect, after a start with the `configured` KiB.
fn start(engine: &Engine, configured: u64) -> (u64, u64) {
    let quota = Quota::new(configured * KIB);
    quota.adopt(engine).unwrap();
    if quota.is_provisional.load(Ordering::SeqCst) {
        quota.settle(engine).unwrap();
    }
    (usage::load(engine).unwrap().unwrap() / KIB, quota.bytes() / KIB)
}

#[test]
fn state_that_an_older_version_has_changed_is_counted_again_and_has_room_until_the_quota_is_raised() {
    let dir = tempfile::tempdir().unwrap();
    let engine = Engine::open(dir.path(), 1 << 20).unwrap();
    put_uncounted(&engine, 60 * KIB);
    assert_eq!(start(&engine, 100), (60, 100));
    put_uncounted(&engine, 140 * KIB);
    assert_eq!(start(&engine, 100), (200, 300));
    assert_eq!(start(&engine, 250), (200, 300));
    assert_eq!(start(&engine, 400), (200, 400));
    assert_eq!(start(&engine, 100), (200, 100), "a quota that is lowered applies");
    let mut cleanup = WriteSet::default();
    compact::step(&engine, Cleaned::default(), 3, usize::MAX, &mut cleanup).unwrap();
    engine.commit(&cleanup).unwrap();
    assert_eq!(start(&engine, 0), (140, 0));
}
