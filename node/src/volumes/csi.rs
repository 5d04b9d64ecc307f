//! CSI plugins: their registration on this node, the calls to them, and the node's CSINode object.
//!
//! Upstream: `pkg/volume/csi`.

mod calls;
mod csi_node;
mod plugin;
mod registration;

use std::path::{Path, PathBuf};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;
use tonic::Status;
use tonic::transport::{Channel, Endpoint, Uri};

pub(super) use csi_node::CsiNode;
pub(super) use registration::watch;

/// How long a driver may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// A new connection to the server behind a socket: it may be another one each time.
async fn connect(socket: &Path) -> Result<Channel, Status> {
    let path: PathBuf = socket.into();
    let connector = tower::service_fn(move |_: Uri| {
        let path = path.clone();
        async move { UnixStream::connect(path).await.map(TokioIo::new) }
    });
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
