//! Compares the masters' datastore hashes at one revision, which it requests as `etcdctl endpoint hashkv` does.

use anyhow::{Context, Result, ensure};
use testbed::until;
use xebec_proto::etcdserverpb::{HashKvRequest, HashKvResponse};

use super::{CALL_LIMIT, SETTLE_LIMIT, etcd};
use crate::cluster::Cluster;

/// Checks that all masters have the same hash at one revision. Only failed requests are retried: a difference is an error, even if a master
/// would repair it.
pub async fn check(cluster: &Cluster) -> Result<()> {
    let ask = async || tokio::time::timeout(CALL_LIMIT, comparable(cluster)).await?;
    let (revision, hashes) = until(SETTLE_LIMIT, ask).await?;
    let are_equal = hashes.iter().all(|hash| *hash == hashes[0]);
    ensure!(are_equal, "the masters' hashes differ at revision {revision}: {hashes:?}");
    Ok(())
}

async fn comparable(cluster: &Cluster) -> Result<(i64, Vec<u32>)> {
    let newest = hash(cluster, 0, 0).await?;
    let revision = newest.header.context("a header")?.revision;
    let mut hashes = Vec::new();
    for master in cluster.serving() {
        let response = hash(cluster, master, revision).await?;
        let is_comparable = response.compact_revision == newest.compact_revision;
        ensure!(is_comparable, "the masters have compacted different revisions");
        hashes.push(response.hash);
    }
    Ok((revision, hashes))
}

async fn hash(cluster: &Cluster, master: usize, revision: i64) -> Result<HashKvResponse> {
    etcd::call(cluster, master, "Maintenance/HashKV", &HashKvRequest { revision }).await
}
