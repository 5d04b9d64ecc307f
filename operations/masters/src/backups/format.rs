//! Reads the status of a snapshot file and restores it. The file may have been saved by Xebec or by etcd.

use std::path::Path;

use anyhow::{Context, Result, anyhow, ensure};
use etcd_snapshot::{Change, Snapshot};
use health::describe;
use raft_store::{EventKind, KeyValue, Loader, RestoreOptions, SnapshotStatus};

/// Reads a whole snapshot file, verifies it, and returns its status.
pub fn status(file: &Path) -> Result<SnapshotStatus> {
    if !etcd_snapshot::is_snapshot(file) {
        return raft_store::snapshot_status(file).map_err(|error| anyhow!(describe(&error)));
    }
    let status = Snapshot::open(file, false).and_then(|snapshot| snapshot.status());
    let status = status.with_context(|| format!("cannot use etcd's snapshot {}", file.display()))?;
    Ok(SnapshotStatus {
        hash: status.hash,
        revision: status.revision,
        total_key: status.rows,
        total_size: status.size,
        cluster_id: 0,
    })
}

/// Restores a snapshot file into the data directory of one member of a new cluster.
pub fn restore(file: &Path, options: &RestoreOptions) -> Result<()> {
    if !etcd_snapshot::is_snapshot(file) {
        return raft_store::restore(file, options).map_err(|error| anyhow!(describe(&error)));
    }
    restore_etcd(file, options).with_context(|| format!("cannot restore etcd's snapshot {}", file.display()))
}

fn restore_etcd(file: &Path, options: &RestoreOptions) -> Result<()> {
    ensure!(
        !options.data_dir.ends_with("server/store"),
        "a master stores objects in another form than kube-apiserver: use `xebec import`"
    );
    let snapshot = Snapshot::open(file, options.skip_hash_check)?;
    raft_store::restore_with(options, snapshot.status()?.hash, |loader| load(&snapshot, loader))
}

fn load(snapshot: &Snapshot, loader: &mut Loader) -> Result<()> {
    let auth = snapshot.auth()?;
    if !auth.users.is_empty() || !auth.roles.is_empty() {
        let rows = etcd_api::auth_rows(auth.revision, &auth.users, &auth.roles);
        loader.auth(auth.is_enabled, &rows);
    }
    for lease in snapshot.leases()? {
        loader.lease(lease.id, lease.ttl);
    }
    for change in snapshot.changes()? {
        let Change { is_deletion, kv } = change?;
        let kind = if is_deletion { EventKind::Delete } else { EventKind::Put };
        let kv = KeyValue {
            key: kv.key,
            create_revision: kv.create_revision,
            mod_revision: kv.mod_revision,
            version: kv.version,
            value: kv.value,
            lease: kv.lease,
        };
        loader.change(kind, kv)?;
    }
    loader.compacted(snapshot.compacted()?);
    Ok(())
}
