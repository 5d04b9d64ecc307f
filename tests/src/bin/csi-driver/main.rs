//! A CSI driver for tests. Its volumes are image files in a folder that all nodes on one machine share.
//!
//! `plugin` serves CSI on a socket and registers with the agent of its node. `controller` does for the cluster what upstream's
//! external-provisioner, -attacher, -resizer and -snapshotter do: it watches claims, attachments and snapshots, and calls the plugin. A
//! test makes calls fail through [`faults`], and reads the driver's journal to see which calls were made.

mod controller;
mod disks;
mod faults;
mod filesystem;
mod identity;
mod node;
mod sidecars;
mod system;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use tokio::net::UnixListener;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::transport::Server;
use xebec_proto::csi::controller_server::ControllerServer;
use xebec_proto::csi::identity_server::IdentityServer;
use xebec_proto::csi::node_server::NodeServer;
use xebec_proto::pluginregistration::registration_server::RegistrationServer;

use disks::Disks;
use faults::Faults;

/// The state that the services of one CSI plugin share.
#[derive(Clone)]
struct Plugin {
    /// The driver's name.
    name: String,
    /// The node that this process serves.
    node: String,
    disks: Arc<Disks>,
    faults: Arc<Faults>,
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match arguments[..] {
        ["plugin", name, node, data, socket, registration] => {
            let plugin = Plugin {
                name: name.into(),
                node: node.into(),
                disks: Arc::new(Disks::new(Path::new(data))?),
                faults: Arc::new(Faults::new(Path::new(data))?),
            };
            serve(plugin, Path::new(socket), Path::new(registration)).await
        }
        ["controller", name, socket, kubeconfig] => sidecars::run(name, Path::new(socket), Path::new(kubeconfig)).await,
        _ => bail!("csi-driver plugin NAME NODE DATA SOCKET REGISTRATION | controller NAME SOCKET KUBECONFIG"),
    }
}

fn listen(path: &Path) -> Result<UnixListenerStream> {
    let folder = path.parent().context("a path in a folder")?;
    std::fs::create_dir_all(folder)?;
    // Of a process that was killed.
    let _ = std::fs::remove_file(path);
    let listener = UnixListener::bind(path).with_context(|| path.display().to_string())?;
    Ok(UnixListenerStream::new(listener))
}

async fn serve(plugin: Plugin, socket: &Path, registration: &Path) -> Result<()> {
    let calls = Server::builder()
        .add_service(IdentityServer::new(plugin.clone()))
        .add_service(ControllerServer::new(plugin.clone()))
        .add_service(NodeServer::new(plugin.clone()))
        .serve_with_incoming(listen(socket)?);
    let registrar = identity::Registrar { driver: plugin.name, endpoint: PathBuf::from(socket) };
    let registration =
        Server::builder().add_service(RegistrationServer::new(registrar)).serve_with_incoming(listen(registration)?);
    tokio::try_join!(calls, registration)?;
    Ok(())
}
