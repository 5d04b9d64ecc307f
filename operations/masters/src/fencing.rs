//! Fencing of the masters that a restore or reset left out. They would form a second cluster with the same CA, so they stop when they
//! receive a signed notice of the restore or reset, and do not start again.
//!
//! Notices arrive at the store's peer port, which is open even while a master waits for a quorum.

mod notice;
mod notify;
mod peer_port;

use std::path::Path;
use std::sync::{Arc, OnceLock};

use file_util::atomic_file;
use tokio::sync::watch;

use crate::directory::{LEFT_OUT, Reason, Rejection};
use notice::Key;
pub(crate) use notice::Notice;
pub use notify::notify_of_reset;
pub use peer_port::PeerPort;

/// Tracks whether a restore or reset has left this master out of the cluster. Clones share the state.
#[derive(Clone, Default)]
pub struct Fenced {
    /// The id of this master's cluster, once it is known.
    cluster: Arc<OnceLock<u64>>,
    notice: watch::Sender<Option<Notice>>,
}

/// A master's response to a fencing notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
enum Response {
    /// The master has accepted the fencing notice, which says that a restore or reset has replaced its cluster, and stops permanently.
    Stopped = 1,
    /// The fencing notice does not apply to the master that received it, because its cluster is not among those that the restore or reset
    /// has replaced.
    OtherCluster = 2,
    BadSignature = 3,
    TryAgain = 4,
    /// The master runs a test copy, which may exist beside the cluster.
    Copy = 5,
}

impl Fenced {
    /// Starts accepting fencing notices for the cluster with the id `cluster`.
    pub fn admit(&self, cluster: u64) {
        self.cluster.get_or_init(|| cluster);
    }

    /// Waits until a fencing notice stops this master, and returns the error to exit with.
    pub async fn wait(&self, server: &Path) -> Rejection {
        let mut notices = self.notice.subscribe();
        let notice = notices.wait_for(Option::is_some).await.ok();
        let notice = notice.and_then(|notice| notice.clone());
        let api = notice.expect("`self` holds the sender").api;
        Rejection { server: server.to_owned(), reason: Reason::LeftOut { api } }
    }

    /// Handles a signed notice that a cluster was reset. If the signature is valid and the notice applies to the cluster that this master
    /// belongs to, the notice is saved to a file in the directory `server`, and the master is told to stop.
    fn receive(&self, server: &Path, signed: &[u8]) -> Response {
        let (Some(cluster), Ok(key)) = (self.cluster.get(), Key::read(server)) else {
            return Response::TryAgain;
        };
        let Some(notice) = key.verify(signed) else {
            tracing::warn!("ignored a cluster reset notice: invalid signature");
            return Response::BadSignature;
        };
        if !notice.ends(*cluster) {
            return if crate::copy::is_copy(server) { Response::Copy } else { Response::OtherCluster };
        }
        let saved = atomic_file::write_private(&server.join(LEFT_OUT), notice.to_json());
        self.notice.send_replace(Some(notice));
        // With a full disk it stops all the same, and is notified again after its next start.
        saved.map_or(Response::TryAgain, |()| Response::Stopped)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn master(key: &str) -> tempfile::TempDir {
        let server = tempfile::tempdir().unwrap();
        atomic_file::write_private(&server.path().join(notice::KEY_FILE), key).unwrap();
        server
    }

    #[test]
    fn master_stops_only_for_a_validly_signed_notice_that_its_cluster_was_replaced() {
        // Cluster 1 was reset to 2, and that to 3.
        let sign = |key: &str, cluster, replaces: &[u64]| {
            let notice = Notice {
                cluster,
                replaces: replaces.iter().copied().collect(),
                api: "https://192.0.2.11:6443".to_owned(),
            };
            Key::read(master(key).path()).unwrap().sign(&notice)
        };
        let (older, newer) = (sign("key", 2, &[1]), sign("key", 3, &[1, 2]));
        let changed = String::from_utf8_lossy(&older[32..]).replace("[1]", "[3]");
        let changed = [&older[..32], changed.as_bytes()].concat();
        for (cluster, signed, expect) in [
            (1, older.clone(), Response::Stopped),
            (1, newer.clone(), Response::Stopped),
            (2, newer.clone(), Response::Stopped),
            (2, older.clone(), Response::OtherCluster),
            (3, older, Response::OtherCluster),
            (3, newer, Response::OtherCluster),
            (3, sign("key", 3, &[3]), Response::OtherCluster),
            (3, changed, Response::BadSignature),
            (1, sign("another key", 2, &[1]), Response::BadSignature),
            (1, Vec::new(), Response::BadSignature),
        ] {
            let (directory, left_out) = (master("key"), Fenced::default());
            let server = directory.path();
            assert_eq!(left_out.receive(server, &signed), Response::TryAgain);
            left_out.admit(cluster);
            assert_eq!(left_out.receive(server, &signed), expect);
            let stops = expect == Response::Stopped;
            assert_eq!(left_out.wait(server).now_or_never().is_some(), stops);
            assert_eq!(crate::MasterDirectory::read(server).successor().is_some(), stops);
        }
    }
}
