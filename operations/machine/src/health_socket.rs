//! Reports the health problems of the server or agent on this machine to `xebec status` and `systemctl status`.
//!
//! The report is served on an abstract Unix socket that is named after the data directory. The socket needs no network address,
//! certificate, quorum or disk, so it responds from the start of the process, whatever the process is waiting for.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{self, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use health::{Health, Problem};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::process::notify_status;

const TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for reading a process's settings. It is long because `xebec install` restarts the service, or fails, without them.
const SETTINGS_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_secs(1);

/// The health report of a server or agent process: the problems of its master and of its node. `master` or `node` is `None` if the process
/// does not run that role.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub name: String,
    pub master: Option<Vec<Problem>>,
    pub node: Option<Vec<Problem>>,
}

/// What a process sends on its socket.
#[derive(Serialize, Deserialize)]
struct Response {
    #[serde(flatten)]
    report: Report,
    /// The digest of the settings that the process loaded at its start. Versions before 0.6 send none.
    #[serde(default)]
    settings: Option<String>,
}

/// Serves the health report on the abstract socket until the returned handle is dropped. `settings` is the process's
/// [`Service::settings_digest`](crate::service::Service::settings_digest).
pub fn serve(
    data_dir: &Path,
    name: &str,
    settings: Option<String>,
    master: Option<Health>,
    node: Option<Health>,
) -> AbortOnDropHandle<()> {
    let (data_dir, name) = (data_dir.to_owned(), name.to_owned());
    AbortOnDropHandle::new(tokio::spawn(async move {
        let report = || Response {
            report: Report {
                name: name.clone(),
                master: master.as_ref().map(Health::problems),
                node: node.as_ref().map(Health::problems),
            },
            settings: settings.clone(),
        };
        let socket = async {
            loop {
                let Err(error) = accept(&data_dir, &report).await;
                tracing::debug!(%error, "the health socket failed; reopening it");
                sleep(RETRY).await;
            }
        };
        let parts = [&master, &node].map(|part| part.clone().unwrap_or_default());
        tokio::join!(socket, report_to_systemd(&parts));
    }))
}

/// The report of the process that uses this data directory, if one runs and responds.
pub async fn ask(data_dir: &Path) -> Option<Report> {
    Some(response(data_dir, TIMEOUT).await?.report)
}

/// Returns the digest of the settings with which the process that uses this data directory was started.
pub async fn loaded_settings(data_dir: &Path) -> Option<String> {
    response(data_dir, SETTINGS_TIMEOUT).await?.settings
}

async fn response(data_dir: &Path, limit: Duration) -> Option<Response> {
    let read = async {
        let path = PathBuf::from(format!("\0{}", socket_name(data_dir)));
        let mut stream = UnixStream::connect(path).await.ok().filter(is_trusted)?;
        let mut json = Vec::new();
        stream.read_to_end(&mut json).await.ok()?;
        serde_json::from_slice(&json).ok()
    };
    timeout(limit, read).await.ok()?
}

async fn accept(data_dir: &Path, report: &(impl Fn() -> Response + Sync)) -> io::Result<std::convert::Infallible> {
    let address = SocketAddr::from_abstract_name(socket_name(data_dir))?;
    let listener = net::UnixListener::bind_addr(&address)?;
    listener.set_nonblocking(true)?;
    let listener = UnixListener::from_std(listener)?;
    loop {
        let (mut stream, _) = listener.accept().await?;
        if is_trusted(&stream) {
            let json = serde_json::to_vec(&report())?;
            // A client that has gone is no fault of ours.
            let _ = timeout(TIMEOUT, stream.write_all(&json)).await;
        }
    }
}

async fn report_to_systemd([master, node]: &[Health; 2]) {
    loop {
        let known = [master.problems(), node.problems()];
        let lines: Vec<_> = known.iter().flatten().map(Problem::to_string).collect();
        notify_status(&lines.join("; ").replace('\n', " "));
        tokio::select! {
            () = master.changed_from(&known[0]) => {}
            () = node.changed_from(&known[1]) => {}
        }
    }
}

/// Returns whether the peer is root or this process's user. An abstract socket has no permissions, so both sides check the other's
/// identity.
fn is_trusted(stream: &UnixStream) -> bool {
    let own = rustix::process::geteuid().as_raw();
    let peer = stream.peer_cred();
    peer.is_ok_and(|peer| peer.uid() == 0 || peer.uid() == own)
}

/// Returns the name of the abstract Unix socket on which the process that uses `data_dir` serves its health report. The name has a hash of
/// the path, because it may have at most 107 bytes. Symbolic links are not resolved, because they may lead to a missing disk.
fn socket_name(data_dir: &Path) -> String {
    let path = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
    let path: PathBuf = path.components().collect();
    let hash = digest(&SHA256, path.as_os_str().as_bytes());
    format!("xebec/health/{}", hex::encode(hash))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn settings_are_read_from_a_process_that_responds_slowly() {
        let data_dir = tempfile::tempdir().unwrap();
        let listener = UnixListener::bind(format!("\0{}", socket_name(data_dir.path()))).unwrap();
        let respond = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            sleep(TIMEOUT + Duration::from_millis(200)).await;
            stream.write_all(br#"{"name": "a", "master": null, "node": [], "settings": "digest"}"#).await.unwrap();
        };
        let (settings, ()) = tokio::join!(loaded_settings(data_dir.path()), respond);
        assert_eq!(settings.as_deref(), Some("digest"));
    }
}
