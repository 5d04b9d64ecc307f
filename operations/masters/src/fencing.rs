//! Fencing of the masters that a restore or reset left out. They would form a second cluster with the same CA, so they stop when they
//! receive a signed notice of the restore or reset, and do not start again.
//!
//! Notices arrive at the store's peer port, which is open even while a master waits for a quorum.

mod notice;
mod notify;
mod peer_port;

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use file_util::atomic_file;
use tokio::sync::watch;

use crate::json_file;
use notice::{Key, Notice};
pub use notify::notify_of_reset;
pub use peer_port::PeerPort;

/// The name of the file in `DATA_DIR/server` that a master has if a restore or reset has left it out of the cluster. The file stores the
/// signed notice of that restore or reset, which made the master stop.
pub const FILE: &str = "left-out.json";

/// The error for a master that was not included in a restore or reset of its cluster. The cluster that replaced it serves its API at `api`.
#[derive(Debug, thiserror::Error)]
pub enum LeftOut {
    #[error(
        "the cluster was restored or reset without this master, and now runs at {api}. This master's data are outdated, so it does \
         not serve. To make it a master again, run `{}` on this machine",
        super::rejoin::command(.server)
    )]
    Outdated { api: String, server: PathBuf },
    #[error(
        "the cluster was restored or reset already, and runs at {api}: run `{}` here. If that cluster is lost too, delete {} and try again",
        super::rejoin::command(.server),
        .server.join(FILE).display()
    )]
    SecondReset { api: String, server: PathBuf },
    #[error(
        "cannot read {}, which says that the cluster was restored or reset without this master ({cause}): run `{} --join \
         https://MASTER:6443` here. If that cluster is lost too, delete the file",
        .server.join(FILE).display(),
        super::rejoin::command(.server)
    )]
    Unreadable { cause: String, server: PathBuf },
}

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
    /// Starts accepting fencing notices for the cluster with the id `cluster`. A fencing notice tells a master that a restore or reset has
    /// replaced its cluster, so that the master must stop. Fails if this master has already received such a notice for that cluster.
    pub fn admit(&self, server: &Path, cluster: u64) -> Result<(), LeftOut> {
        self.cluster.get_or_init(|| cluster);
        shown(server, cluster)?.map_or(Ok(()), |notice| Err(outdated(server, &notice)))
    }

    /// Waits until a fencing notice stops this master, and returns the error to exit with.
    pub async fn wait(&self, server: &Path) -> LeftOut {
        let mut notices = self.notice.subscribe();
        let notice = notices.wait_for(Option::is_some).await.ok();
        let notice = notice.and_then(|notice| notice.clone());
        outdated(server, &notice.expect("`self` holds the sender"))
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
        let saved = atomic_file::write_private(&server.join(FILE), notice.to_json());
        self.notice.send_replace(Some(notice));
        // With a full disk it stops all the same, and is notified again after its next start.
        saved.map_or(Response::TryAgain, |()| Response::Stopped)
    }
}

fn read(server: &Path) -> Result<Option<Notice>, LeftOut> {
    let unreadable =
        |error: anyhow::Error| LeftOut::Unreadable { cause: error.root_cause().to_string(), server: server.to_owned() };
    json_file::read(&server.join(FILE), "rejoin").map_err(unreadable)
}

/// Returns the stored notice that says that a reset or restore has replaced the cluster with the id `cluster`, if this master has received
/// one.
fn shown(server: &Path, cluster: u64) -> Result<Option<Notice>, LeftOut> {
    Ok(read(server)?.filter(|notice| notice.ends(cluster)))
}

/// Returns the API URL of the master whose fencing notice stopped this master, or `None` if no such notice can be read.
pub fn successor(server: &Path) -> Option<String> {
    read(server).ok()?.map(|notice| notice.api)
}

/// Rejects a reset if this master has a fencing notice that says that `cluster` was already replaced by a restore or reset. A second reset
/// would create a second cluster.
pub fn refuse_reset(server: &Path, cluster: u64) -> Result<(), LeftOut> {
    shown(server, cluster)?
        .map_or(Ok(()), |notice| Err(LeftOut::SecondReset { api: notice.api, server: server.to_owned() }))
}

fn outdated(server: &Path, notice: &Notice) -> LeftOut {
    LeftOut::Outdated { api: notice.api.clone(), server: server.to_owned() }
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
    fn damaged_notice_still_keeps_the_master_from_serving_and_from_a_reset() {
        let server = master("key");
        std::fs::write(server.path().join(FILE), "{").unwrap();
        assert!(Fenced::default().admit(server.path(), 1).is_err() && refuse_reset(server.path(), 1).is_err());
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
            left_out.admit(server, cluster).unwrap();
            assert_eq!(left_out.receive(server, &signed), expect);
            let stops = expect == Response::Stopped;
            assert_eq!(left_out.wait(server).now_or_never().is_some(), stops);
            assert_eq!(Fenced::default().admit(server, cluster).is_err(), stops);
            assert_eq!(refuse_reset(server, cluster).is_err(), stops);
            // It has rejoined.
            Fenced::default().admit(server, 3).unwrap();
        }
    }
}
