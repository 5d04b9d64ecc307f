//! gRPC over the Unix sockets that the agent shares with plugins, in both directions.

use std::fs::{File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use file_util::atomic_file;
use hyper_util::rt::TokioIo;
use node_core::dir_watch::DirWatch;
use rustix::fs::inotify::WatchFlags;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::service::Routes;
use tonic::transport::{Channel, Endpoint, Server, Uri};
use tonic::{Response, Status};

use super::authority;
use crate::cri::transport::{connection_broken, deadline_exceeded};

/// How long a plugin may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of bytes that a connection may buffer between its socket and the server.
const BUFFER_BYTES: usize = 32 * 1024;

/// Returns a short path to a socket, which is valid while the returned file is open. A socket's address holds 107 bytes, which a long data
/// directory exceeds.
fn short_path(socket: &Path) -> io::Result<(File, PathBuf)> {
    let directory = File::open(socket.parent().unwrap_or(Path::new("/")))?;
    let path = PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd()));
    Ok((directory, path.join(socket.file_name().unwrap_or_default())))
}

async fn dial(socket: PathBuf) -> io::Result<TokioIo<UnixStream>> {
    let (_directory, path) = short_path(&socket)?;
    UnixStream::connect(path).await.map(TokioIo::new)
}

/// Opens a new connection to the server behind a socket, which may be a different server each time.
pub async fn connect(socket: &Path) -> Result<Channel, Status> {
    let path: PathBuf = socket.into();
    let connector = tower::service_fn(move |_: Uri| dial(path.clone()));
    let endpoint = Endpoint::from_static("http://localhost").connect_timeout(CONNECT_TIMEOUT);
    let connected = endpoint.connect_with_connector(connector).await;
    connected.map_err(|error| {
        let source = std::error::Error::source(&error).map(|e| e.to_string());
        let why = source.unwrap_or_else(|| error.to_string());
        Status::unavailable(format!(
            "connection error: desc = \"transport: Error while dialing: dial unix {}: {why}\"",
            socket.display()
        ))
    })
}

/// Awaits a gRPC call. If it takes longer than `timeout`, it fails with the same error message as a Go gRPC client.
pub async fn call<T>(timeout: Duration, call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Status> {
    match tokio::time::timeout(timeout, call).await {
        Err(_) => Err(deadline_exceeded()),
        Ok(Err(status)) if std::error::Error::source(&status).is_some() => Err(connection_broken(&status)),
        Ok(response) => response.map(Response::into_inner),
    }
}

/// Serves the gRPC `routes` on a Unix socket that only root can use, until the socket file is removed. Open connections are then closed
/// too.
pub async fn serve(socket: &Path, routes: Routes) -> io::Result<()> {
    let directory = socket.parent().unwrap_or(Path::new("/"));
    std::fs::create_dir_all(directory)?;
    let watch = DirWatch::new(directory, WatchFlags::DELETE | WatchFlags::MOVED_FROM)?;
    atomic_file::remove(socket)?;
    let (_directory, path) = short_path(socket)?;
    let listener = UnixListener::bind(path)?;
    std::fs::set_permissions(socket, Permissions::from_mode(0o600))?;
    let (accepted, incoming) = mpsc::unbounded_channel::<io::Result<_>>();
    let server = Server::builder().add_routes(routes);
    let mut server = Box::pin(server.serve_with_incoming(UnboundedReceiverStream::new(incoming)));
    let mut connections = JoinSet::new();
    while socket.exists() {
        tokio::select! {
            served = &mut server => return served.map_err(io::Error::other),
            changes = watch.changes() => drop(changes?),
            Some(_) = connections.join_next() => {}
            client = listener.accept() => {
                let (ours, theirs) = tokio::io::duplex(BUFFER_BYTES);
                connections.spawn(authority::relay(client?.0, ours));
                let _ = accepted.send(Ok(theirs));
            }
        }
    }
    Ok(())
}
