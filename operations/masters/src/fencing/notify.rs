//! Tells the former members of the cluster that a restore or reset has replaced their cluster. The notice of the last restore or reset is
//! sent to each former member's address until that member has stopped or rejoined.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use futures::future::join_all;
use health::{Check, Health};
use pki::StoreTls;
use raft_store::{KeyRange, PutRequest, RangeRequest, Store, Tcp};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::notice::{Key, Notice};
use super::{Response, peer_port};
use crate::member::peer_tls;
use crate::reset::record::{self, Record};

/// The interval between the fencing notices that are sent to former masters. It is short, because two former masters that restart together
/// accept writes until they are notified.
const PERIOD: Duration = Duration::from_secs(1);
const OTHER_CLUSTER_FIX: &str = "keep one of the two: on each master of the other, run `xebec cluster rejoin \
    --join https://MASTER:6443` with a master of the one that you keep";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Tells the former members of the cluster that a restore or reset has happened, and keeps doing so until `stop` is cancelled. `api` is the
/// address of this master's API.
pub fn notify_of_reset(
    store: &Store,
    server: PathBuf,
    tls: &StoreTls,
    api: SocketAddr,
    health: &Health,
    stop: CancellationToken,
) -> impl Future<Output = ()> + use<> {
    let (check, other_cluster) =
        (health.check("reset-notice", api_server::TASK_FIX), health.check("other-cluster", OTHER_CLUSTER_FIX));
    let (tcp, api) = (Tcp::new(peer_tls(tls)), format!("https://{api}"));
    let presenter = Notifier { store: store.clone(), server, tcp, api, other_cluster };
    async move {
        let supervised = check.supervise(stop.clone(), || presenter.run());
        stop.run_until_cancelled(supervised).await;
    }
}

struct Notifier {
    store: Store,
    server: PathBuf,
    tcp: Tcp,
    api: String,
    other_cluster: Check,
}

impl Notifier {
    async fn run(&self) -> Result<()> {
        loop {
            if let Some(record) = self.record()?.filter(|_| !crate::copy::is_copy(&self.server)) {
                if record.unaware.is_empty() {
                    self.other_cluster.pass();
                    // Only a stopped master makes a new record.
                    return std::future::pending().await;
                }
                self.present(record).await?;
            }
            health::tick(PERIOD).await;
        }
    }

    /// Reads the record of the last restore or reset from this member's local state, which needs no quorum. A joining member has no record
    /// until it has caught up.
    fn record(&self) -> Result<Option<Record>> {
        let found = self.store.range_serializable(&RangeRequest {
            range: KeyRange::single(Bytes::from_static(record::KEY)),
            ..RangeRequest::default()
        });
        let found = match found {
            // The member has stalled, which other checks report.
            Err(raft_store::Error::NoLeader) => return Ok(None),
            found => found?,
        };
        let record = found.kvs.first();
        let record = record.and_then(|kv| serde_json::from_slice::<Record>(&kv.value).ok());
        Ok(record.filter(|record| record.cluster == self.store.status().cluster_id))
    }

    async fn present(&self, mut record: Record) -> Result<()> {
        let signed = Key::read(&self.server)?.sign(&Notice {
            cluster: record.cluster,
            replaces: record.replaces.clone(),
            api: self.api.clone(),
        });
        let members = self.store.status().members;
        let before = record.unaware.len();
        let started = members.iter().filter(|member| !member.name.is_empty());
        for url in started.flat_map(|member| &member.peer_urls) {
            record.unaware.remove(url);
        }
        let urls = Vec::from_iter(record.unaware.clone());
        let shown = urls.iter();
        let shown = shown.map(|url| timeout(RESPONSE_TIMEOUT, peer_port::show(&self.tcp, url, &signed)));
        let mut others = Vec::new();
        for (url, response) in urls.iter().zip(join_all(shown).await) {
            let is_joining = members.iter().any(|member| member.peer_urls.contains(url));
            match response {
                Ok(Ok(byte)) if byte == Response::Stopped as u8 => {
                    tracing::info!(
                        url,
                        "a master excluded by the restore or reset has stopped: run `xebec cluster rejoin` on it to bring it back"
                    );
                    record.unaware.remove(url);
                }
                Ok(Ok(byte)) if byte == Response::OtherCluster as u8 && !is_joining => {
                    others.push(format!(
                        "another cluster with the same CA runs at {url}, the address of a former master"
                    ));
                }
                _ => {}
            }
        }
        self.other_cluster.record_causes(others);
        if record.unaware.len() < before {
            self.save(&record).await;
        }
        Ok(())
    }

    /// Writes the record of a cluster reset to the store. The write may fail, or overwrite another master's update of the record. The only
    /// consequence is that some of the masters that the reset has excluded are notified again.
    async fn save(&self, record: &Record) {
        let put = self.store.put(PutRequest {
            key: Bytes::from_static(record::KEY),
            value: record.to_json().into(),
            ..PutRequest::default()
        });
        if let Err(error) = put.await {
            tracing::debug!(%error, "failed to update the cluster reset record");
        }
    }
}
