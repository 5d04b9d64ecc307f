//! Tests of values in blob files: they count towards the quota, their space is reclaimed, and damage to them is detected.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use raft_store::{Code, Config, KeyRange, RangeRequest, Store};
use rand::SeedableRng;
use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::StdRng;

use crate::harness::{get, open, put};

const VALUE_BYTES: u64 = 200_000;

fn value(number: u64) -> String {
    Alphanumeric.sample_string(&mut StdRng::seed_from_u64(number), VALUE_BYTES as usize)
}

fn blob_files(dir: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(dir.join("state")).unwrap();
    files.map(|file| file.unwrap().path()).filter(|path| path.extension().is_some_and(|end| end == "blob")).collect()
}

/// Waits until the blob files take at most `bytes`, because they are deleted in the background.
async fn blobs_shrink_to(dir: &Path, bytes: u64) {
    let on_disk = || -> u64 { blob_files(dir).iter().flat_map(fs::metadata).map(|file| file.len()).sum() };
    let shrink = async {
        while on_disk() > bytes {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(100), shrink).await.expect("the space comes back");
}

async fn fill(dir: &Path, count: u64) {
    let store = open(&Config::new(dir)).await;
    for number in 0..count {
        put(&store, &format!("k{number}"), &value(number)).await;
    }
    store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn space_of_removed_large_values_is_freed_even_if_a_few_values_remain() {
    let dir = tempfile::tempdir().unwrap();
    fill(dir.path(), 150).await;
    let store = open(&Config::new(dir.path())).await;
    assert_eq!(store.status().db_size_in_use / (150 * VALUE_BYTES), 1);
    assert_eq!(store.status().db_size / (150 * VALUE_BYTES), 1);
    for number in (0..150).filter(|number| number % 10 != 0) {
        put(&store, &format!("k{number}"), "small").await;
    }
    store.compact(store.revision(), true).await.unwrap();
    blobs_shrink_to(dir.path(), 16 * VALUE_BYTES).await;
    for number in (0..150).step_by(10) {
        assert!(get(&store, &format!("k{number}")).await.unwrap().0 == value(number));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_rocksdb_blob_file_is_reported_when_the_store_opens() {
    let dir = tempfile::tempdir().unwrap();
    fill(dir.path(), 2).await;
    fs::remove_file(&blob_files(dir.path())[0]).unwrap();
    let opened = Store::open(Config::new(dir.path())).await;
    let error = opened.map(drop).expect_err("a file is missing").to_string();
    assert!(error.contains("blob"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn defragmentation_reclaims_the_space_of_even_a_single_overwritten_large_value() {
    let dir = tempfile::tempdir().unwrap();
    fill(dir.path(), 3).await;
    let store = open(&Config::new(dir.path())).await;
    let revision = put(&store, "k2", "small").await;
    store.compact(revision, false).await.unwrap();
    store.defragment().await.unwrap();
    // Two values remain.
    blobs_shrink_to(dir.path(), 2 * VALUE_BYTES + VALUE_BYTES / 2).await;
    for number in 0..2 {
        assert!(get(&store, &format!("k{number}")).await.unwrap().0 == value(number));
    }
    store.shutdown().await;
}

/// self-repair.md: "Reads of that block fail".
#[tokio::test(flavor = "multi_thread")]
async fn reading_a_value_from_a_damaged_rocksdb_blob_file_fails_with_data_loss() {
    let dir = tempfile::tempdir().unwrap();
    fill(dir.path(), 1).await;
    for file in blob_files(dir.path()) {
        let mut bytes = fs::read(&file).unwrap();
        bytes[VALUE_BYTES as usize / 2] ^= 1;
        fs::write(file, bytes).unwrap();
    }
    let store = open(&Config::new(dir.path())).await;
    let request = RangeRequest { range: KeyRange::single("k0"), ..Default::default() };
    let error = store.range(request).await.map(drop).unwrap_err();
    assert_eq!(error.code(), Code::DataLoss, "{error}");
    store.shutdown().await;
}
