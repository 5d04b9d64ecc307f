//! Isolates a cluster that was restored as a copy of another cluster (ADR 0098). The copy has the original's CA, so the original's machines
//! would trust it. It therefore serves at a port that they do not use, and forgets their addresses before its API starts.

use std::path::{Path, PathBuf};

use control_plane::Isolation;
use file_util::atomic_file;
use raft_store::{DeleteRangeRequest, KeyRange, RangeRequest, Store};
use serde_json::Value;

use crate::directory::{COPY, CopyMarker};
use crate::heartbeat;
use crate::json_key::{self, KeyError};

/// The distance between `--https-port` and the port of a test copy's API.
const PORT_OFFSET: u16 = 20_000;

/// The message that explains why a cluster that was restored as a copy of another cluster uploads no snapshots.
pub const NO_UPLOAD: &str = "this cluster is a copy, and uploads no snapshot until `xebec cluster promote`";

/// The fields that hold addresses of the original cluster, which are removed from a restored copy. Each entry has the prefix of the store
/// keys, the JSON pointer to an object within each value, and the name of the field in that object. A node that is connected to the copy
/// reports its own addresses again.
#[rustfmt::skip]
const ADDRESS_FIELDS: [(&str, &str, &str); 3] = [
    ("/registry/minions/", "/status", "addresses"),
    ("/registry/minions/", "/metadata/annotations", "xebec.io/network-addresses"),
    ("/registry/services/specs/", "/status/loadBalancer", "ingress"),
];

/// Returns whether the master in `server` belongs to a cluster that was restored as a copy of another.
pub fn is_copy(server: &Path) -> bool {
    server.join(COPY).exists()
}

/// Returns whether the operator has asked for that copy. Earlier versions made copies unasked, and those may be serving nodes and clients.
pub fn is_test_copy(server: &Path) -> bool {
    CopyMarker::is_test(&CopyMarker::read(server))
}

/// Waits until the test copy in `server` has been promoted.
pub async fn promoted(server: &Path) {
    while is_test_copy(server) {
        health::tick(std::time::Duration::from_millis(500)).await;
    }
}

/// Returns the port at which a test copy serves its API in place of `--https-port`.
pub fn api_port(https_port: u16) -> u16 {
    match https_port {
        0 => 0,
        port => port.checked_add(PORT_OFFSET).unwrap_or_else(|| port - PORT_OFFSET),
    }
}

/// Returns the `Isolation` that keeps a restored copy of a cluster from calling the original cluster. It is in effect until the copy is
/// promoted with `xebec cluster promote`.
pub fn isolation(server: PathBuf) -> Isolation {
    Isolation::when(move || is_copy(&server))
}

/// Makes the marker say what the cluster's settings do.
pub(crate) fn mark(server: &Path, record: &crate::settings::Record) -> Result<(), atomic_file::Error> {
    let wanted = match record.original.clone() {
        None => return atomic_file::remove(&server.join(COPY)),
        Some(original) if original.is_test => CopyMarker::Test(original.peer_urls),
        // During a rollback, version 0.7 drops the settings' field.
        Some(_) if is_copy(server) => return Ok(()),
        Some(_) => CopyMarker::Inferred,
    };
    if CopyMarker::read(server).present() == Some(&wanted) { Ok(()) } else { wanted.write(server) }
}

/// Removes from the store of a copied cluster the addresses of the original cluster's nodes, load balancers and masters. Nothing else may
/// write to the store meanwhile.
pub(crate) async fn detach(store: &Store) -> Result<(), KeyError> {
    for (prefix, parent, field) in ADDRESS_FIELDS {
        edit(store, prefix, |object| object.pointer_mut(parent)?.as_object_mut()?.shift_remove(field).map(drop))
            .await?;
    }
    // The Service `default/kubernetes` would lead the copy's node and pods to the original's API.
    edit(store, "/registry/endpointslices/default/", |slice| {
        (slice["metadata"]["labels"]["kubernetes.io/service-name"] == "kubernetes")
            .then(|| slice["endpoints"] = Value::Array(Vec::new()))
    })
    .await?;
    for range in
        [KeyRange::single("/registry/services/endpoints/default/kubernetes"), KeyRange::prefix(heartbeat::PREFIX)]
    {
        store.delete_range(DeleteRangeRequest { range, prev_kv: false }).await?;
    }
    Ok(())
}

/// Calls `change` on each JSON object that is stored under `prefix`, and writes the object back if `change` returns `Some`.
async fn edit(store: &Store, prefix: &'static str, change: impl Fn(&mut Value) -> Option<()>) -> Result<(), KeyError> {
    let request = RangeRequest { range: KeyRange::prefix(prefix), ..RangeRequest::default() };
    for kv in store.range(request).await?.kvs {
        let mut object = json_key::decode(&kv.key, &kv.value)?;
        if change(&mut object).is_some() {
            json_key::put(store, kv.key, kv.mod_revision, &object).await?;
        }
    }
    Ok(())
}
