//! Values in blob files: they count for the quota, their space comes back, and damage to them is noticed.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use raft_store::{Config, Store};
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
    files
        .map(|file| file.unwrap().path())
        .filter(|path| path.extension().is_some_and(|end| end == "blob"))
        .collect()
}

async fn fill(dir: &Path, count: u64) {
    let store = open(&Config::new(dir)).await;
    for number in 0..count {
        put(&store, &format!("k{number}"), &value(number)).await;
    }
    store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_few_live_values_do_not_keep_the_space_of_removed_ones() {
    let dir = tempfile::tempdir().unwrap();
    fill(dir.path(), 150).await;
    let store = open(&Config::new(dir.path())).await;
    assert_eq!(store.status().db_size_in_use / (150 * VALUE_BYTES), 1);
    assert_eq!(store.status().db_size / (150 * VALUE_BYTES), 2);
    let on_disk = || -> u64 {
        let files = blob_files(dir.path());
        files
            .iter()
            .flat_map(fs::metadata)
            .map(|file| file.len())
            .sum()
    };
    for number in (0..150).filter(|number| number % 10 != 0) {
        put(&store, &format!("k{number}"), "small").await;
    }
    store.compact(store.revision(), true).await.unwrap();
    let shrink = async {
        while on_disk() > 2 * 16 * VALUE_BYTES {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(100), shrink)
        .await
        .expect("the space comes back");
    for number in (0..150).step_by(10) {
        assert!(get(&store, &format!("k{number}")).await.unwrap().0 == value(number));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_blob_file_is_named_at_the_start() {
    let dir = tempfile::tempdir().unwrap();
    fill(dir.path(), 2).await;
    fs::remove_file(&blob_files(dir.path())[0]).unwrap();
    let opened = Store::open(Config::new(dir.path())).await;
    let error = opened.map(drop).expect_err("a file is missing").to_string();
    assert!(error.contains("blob"), "{error}");
}
