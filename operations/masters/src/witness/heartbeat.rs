//! Runs the witness's health checks, and reports them to the masters through a store key that is attached to a lease. The lease is renewed
//! only while the witness keeps up with the leader.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use health::{Check, Health};
use raft_store::{Error, LeaseGrantRequest, PutRequest, RequestOp, Store, TxnRequest};
use tokio::time::{sleep, timeout};

use super::certificate::Certificate;
use super::{CERTIFICATES, JOIN_AGAIN, REPORTS, Report, key, read};
use crate::disk::enough_space;
use crate::versions;

/// The interval between the witness's heartbeats. Each heartbeat makes the leader replicate to the members twice, and that replication is a
/// large part of an idle witness's work.
const PERIOD: Duration = Duration::from_secs(5);
pub(super) const RETRY: Duration = Duration::from_secs(1);
const TTL_SECONDS: i64 = 10;
/// The name of the health check that fails while a witness does not vote in a quorum.
pub const QUORUM: &str = "quorum";

/// Registers the health check that passes while the witness votes and has caught up.
pub fn quorum_check(health: &Health) -> Check {
    health.check(QUORUM, "wait, and see the log")
}

pub struct Heartbeat {
    store: Store,
    id: u64,
    name: String,
    health: Health,
    certificate: Certificate,
    lease: Option<i64>,
}

impl Heartbeat {
    pub fn new(store: &Store, name: &str, folder: &Path, health: &Health) -> Result<Self> {
        Ok(Self {
            store: store.with_reserve(),
            id: store.status().member_id,
            name: name.to_owned(),
            health: health.clone(),
            certificate: Certificate::load(folder, health)?,
            lease: None,
        })
    }

    /// Sends heartbeats until the future is dropped.
    pub async fn run(&mut self, quorum: &Check) {
        let disk = self.health.check("disk", "check that disk, and the kernel log");
        loop {
            match self.store.disk_status() {
                status if status.hung.is_some() => disk.fail("the disk of the data directory does not respond"),
                status if status.is_low => disk.fail_with_fix(
                    "the disk of the data directory is full",
                    format_args!("delete files on it until {} are free", enough_space(&status)),
                ),
                _ => disk.pass(),
            }
            match self.beat().await {
                Ok(()) if !self.store.is_witness(self.id) => quorum.fail_with_fix(
                    "the store lists this witness as an ordinary member, which keeps leadership",
                    JOIN_AGAIN,
                ),
                Ok(()) if self.store.has_vote(self.id) => quorum.pass(),
                Ok(()) => quorum.pending("this witness has no vote yet"),
                Err(error) => quorum.fail_with_fix(
                    format_args!("no leader keeps this witness up to date: {error}"),
                    format_args!("start the masters, and open the peer port in both directions; after a restore or reset, {JOIN_AGAIN}"),
                ),
            }
            sleep(if quorum.passes() { PERIOD } else { RETRY }).await;
        }
    }

    /// Ends the heartbeat, so that the masters know at once that the witness is gone. If that fails, the lease expires.
    pub async fn end(self) {
        if let Some(lease) = self.lease {
            let _ = timeout(PERIOD, self.store.lease_revoke(lease)).await;
        }
    }

    async fn beat(&mut self) -> Result<(), Error> {
        let issued = || String::from_utf8(read(&self.store, CERTIFICATES, self.id)?.value.into()).ok();
        let request = self.certificate.renew(issued);
        self.store.read_index().await?;
        let lease = self.renew_lease().await?;
        let mut problems = self.health.problems();
        // A report that arrives has disproved it.
        problems.retain(|problem| problem.check != QUORUM);
        let report = Report { problems, request, panics: component_metrics::panics() };
        publish(&self.store, self.id, &self.name, &report, lease).await
    }

    async fn renew_lease(&mut self) -> Result<i64, Error> {
        if let Some(lease) = self.lease {
            match self.store.lease_keep_alive(lease).await {
                Ok(renewed) if renewed.ttl > 0 => return Ok(lease),
                Ok(_) | Err(Error::LeaseNotFound) => {}
                Err(error) => return Err(error),
            }
        }
        let granted = self.store.lease_grant(LeaseGrantRequest { id: 0, ttl: TTL_SECONDS }).await?;
        Ok(*self.lease.insert(granted.id))
    }
}

/// Writes the report of the witness `id`, unless the store has it with this lease.
async fn publish(store: &Store, id: u64, name: &str, report: &Report, lease: i64) -> Result<(), Error> {
    let value = serde_json::to_vec(report).expect("texts are JSON");
    if read(store, REPORTS, id).is_some_and(|stored| stored.lease == lease && stored.value == value) {
        return Ok(());
    }
    let put = PutRequest { key: key(REPORTS, id), value: value.into(), lease, ..PutRequest::default() };
    let success = [put, versions::record(name)].map(RequestOp::Put).into();
    store.txn(TxnRequest { success, ..TxnRequest::default() }).await.map(drop)
}

#[cfg(test)]
mod tests {
    use raft_store::{DeleteRangeRequest, KeyRange};

    use super::*;

    #[tokio::test]
    async fn unchanged_report_is_written_again_only_after_its_key_was_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(raft_store::Config::new(dir.path())).await.unwrap();
        let report = Report { problems: Vec::new(), request: None, panics: 0 };
        let published_at = async || {
            publish(&store, 1, "router", &report, 0).await.unwrap();
            read(&store, REPORTS, 1).unwrap().mod_revision
        };
        let first = published_at().await;
        assert_eq!(published_at().await, first);
        let delete = DeleteRangeRequest { range: KeyRange::prefix(REPORTS), ..DeleteRangeRequest::default() };
        store.delete_range(delete).await.unwrap();
        assert!(published_at().await > first);
        store.shutdown().await;
    }
}
