//! Isolates a cluster that was restored as a copy. It has the original's CA, so the original's machines would accept its requests. Before
//! its API starts, it therefore removes their addresses (ADR 0098).

use std::path::{Path, PathBuf};

use control_plane::Isolation;
use file_util::atomic_file;
use raft_store::{DeleteRangeRequest, KeyRange, RangeRequest, Store};
use serde_json::Value;

use crate::heartbeat;
use crate::json_key::{self, KeyError};

/// The marker file that exists below `DATA_DIR/server` while the cluster is a copy, for commands that do not ask the store.
pub(crate) const FILE: &str = "copy";

/// The message that explains why a cluster that is a copy uploads no snapshots.
pub const NO_UPLOAD: &str =
    "this cluster is a copy, and uploads no snapshot until `xebec cluster promote`";

/// The fields that hold addresses of the original cluster, each as the prefix of the keys, the object in each value, and its field. A node
/// that is pointed to the copy reports its own addresses again.
#[rustfmt::skip]
const ADDRESS_FIELDS: [(&str, &str, &str); 3] = [
    ("/registry/minions/", "/status", "addresses"),
    ("/registry/minions/", "/metadata/annotations", "xebec.io/network-addresses"),
    ("/registry/services/specs/", "/status/loadBalancer", "ingress"),
];

/// Returns whether the master in `server` belongs to a cluster that was restored as a copy of another.
pub fn is_copy(server: &Path) -> bool {
    server.join(FILE).exists()
}

/// Returns the isolation of a cluster that is a copy, which is in effect until the copy is promoted.
pub fn isolation(server: PathBuf) -> Isolation {
    Isolation::when(move || is_copy(&server))
}

pub(crate) fn mark(server: &Path, copy: bool) -> Result<(), atomic_file::Error> {
    match (is_copy(server), copy) {
        (false, true) => atomic_file::write_private(&server.join(FILE), "")?,
        (true, false) => atomic_file::remove(&server.join(FILE))?,
        _ => {}
    }
    Ok(())
}

/// Removes the addresses of the original's nodes, load balancers and masters. Nothing else may write meanwhile.
pub(crate) async fn detach(store: &Store) -> Result<(), KeyError> {
    for (prefix, parent, field) in ADDRESS_FIELDS {
        edit(store, prefix, |object| {
            object
                .pointer_mut(parent)?
                .as_object_mut()?
                .shift_remove(field)
                .map(drop)
        })
        .await?;
    }
    // The Service `default/kubernetes` would lead the copy's node and pods to the original's API.
    edit(store, "/registry/endpointslices/default/", |slice| {
        (slice["metadata"]["labels"]["kubernetes.io/service-name"] == "kubernetes")
            .then(|| slice["endpoints"] = Value::Array(Vec::new()))
    })
    .await?;
    for range in [
        KeyRange::single("/registry/services/endpoints/default/kubernetes"),
        KeyRange::prefix(heartbeat::PREFIX),
    ] {
        store
            .delete_range(DeleteRangeRequest {
                range,
                prev_kv: false,
            })
            .await?;
    }
    Ok(())
}

/// Rewrites the objects below `prefix` for which `change` returns something.
async fn edit(
    store: &Store,
    prefix: &'static str,
    change: impl Fn(&mut Value) -> Option<()>,
) -> Result<(), KeyError> {
    let request = RangeRequest {
        range: KeyRange::prefix(prefix),
        ..RangeRequest::default()
    };
    for kv in store.range(request).await?.kvs {
        let mut object = json_key::decode(&kv.key, &kv.value)?;
        if change(&mut object).is_some() {
            json_key::put(store, kv.key, kv.mod_revision, &object).await?;
        }
    }
    Ok(())
}
