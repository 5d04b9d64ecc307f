//! Creates a first master's data directory from another cluster's objects and keys, atomically.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use api_server::{ENCRYPTION_KEY_FILE, InitialKeys, new_root_key};
use bytes::Bytes;
use cluster_settings::ClusterSettings;
use file_util::atomic_file::write_private;
use jiff::Timestamp;
use raft_store::{EventKind, KeyValue};

use super::reset::only_member;
use super::reset::record::next_revision;
use super::settings;
use super::staging::Staging;
use crate::data_dir;
use crate::directory::STORE;

/// A callback that stores a key with its unencrypted value.
pub type Put<'a> = dyn FnMut((Bytes, Bytes)) -> Result<()> + 'a;

/// Creates a master's data directory from imported objects. `copy` stores every object and returns the cluster's settings. The master's
/// first start then proceeds as after a restore.
pub fn import(
    data_dir: &Path,
    old_revision: i64,
    tls_files: &[(&str, String)],
    copy: impl FnOnce(&mut Put<'_>) -> Result<ClusterSettings>,
) -> Result<()> {
    let server = data_dir.join("server");
    let missing: Vec<_> = server.ancestors().take_while(|folder| !folder.exists()).collect();
    let stage = || {
        let staging = Staging::begin(&server)?;
        ensure!(
            [STORE, "tls", crate::keys::SAVED].iter().all(|name| !server.join(name).exists()),
            "{} holds a master already: move it away, or choose another --data-dir",
            server.display()
        );
        let _seized = data_dir::seize(data_dir)?;
        fill(&staging.path(), old_revision, copy)?;
        for (name, content) in tls_files {
            write_private(&staging.path().join("tls").join(name), content)?;
        }
        staging.commit(&[]).map(drop)
    };
    // Only empty ones go.
    stage().inspect_err(|_| missing.iter().for_each(|folder| drop(fs::remove_dir(folder))))
}

fn fill(new: &Path, old_revision: i64, copy: impl FnOnce(&mut Put<'_>) -> Result<ClusterSettings>) -> Result<()> {
    let root_key = new_root_key(&[]) + "\n";
    write_private(&new.join(ENCRYPTION_KEY_FILE), &root_key)?;
    let (keys, ring) = InitialKeys::create(&root_key)?;
    // Clients may have seen later revisions than the source has.
    let mut revision = next_revision(old_revision, Timestamp::now());
    raft_store::restore_with(&only_member(&new.join(STORE)), 0, |loader| {
        let mut put = |(key, value): (Bytes, Bytes)| {
            revision += 1;
            let kv = KeyValue {
                value: keys.to_stored(&key, value),
                key,
                create_revision: revision,
                mod_revision: revision,
                version: 1,
                lease: 0,
            };
            anyhow::Ok(loader.change(EventKind::Put, kv)?)
        };
        put(ring)?;
        settings::save(&ClusterSettings { vxlan_filter: Some(true), ..copy(&mut put)? }, new)?;
        loader.compacted(revision);
        Ok(())
    })
}
