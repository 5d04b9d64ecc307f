//! Reads the API objects of a snapshot without starting a store member. The cluster's cryptographic keys, which the snapshot also holds,
//! are not included.

use std::path::Path;

use anyhow::{Result, anyhow, ensure};
use api_server::{Entry, Revision, decrypt_entries};
use cluster_settings::ClusterSettings;
use raft_store::{KeyRange, StoppedMember};

use crate::{keys, reset, settings};

pub struct Contents {
    pub revision: Revision,
    /// The snapshot's objects, with Secrets decrypted.
    pub objects: Vec<Entry>,
    /// The cluster's settings. Snapshots of versions before 0.3 have none.
    pub settings: Option<ClusterSettings>,
}

impl Contents {
    /// Unpacks the snapshot into `scratch`, which the caller removes. Without the server token, Secrets are left out.
    pub fn read(snapshot: &Path, token: Option<&str>, scratch: &Path) -> Result<Self> {
        let store = scratch.join(crate::directory::STORE);
        raft_store::restore(snapshot, &reset::only_member(&store))
            .map_err(|error| anyhow!(health::describe(&error)))?;
        let member = StoppedMember::open(&store)?;
        ensure!(member.get(&keys::KEY)?.is_some(), "it is no snapshot of a master: {}", keys::NO_KEYS);
        let keys = token.map(|token| keys::Snapshot::open(&member, None, Some(&token.parse()?))).transpose()?;
        let objects = objects(&member, keys.as_ref().map(keys::Snapshot::bundle))?;
        let record = member.get(&settings::KEY)?.map(|json| serde_json::from_slice::<settings::Record>(&json));
        Ok(Self {
            revision: member.revision().unsigned_abs(),
            objects,
            settings: record.transpose()?.map(|record| record.settings),
        })
    }
}

/// Reads the Kubernetes objects from the data of a stopped store member. Without `keys`, Secrets are left out.
pub(crate) fn objects(member: &StoppedMember, keys: Option<&keys::Bundle>) -> Result<Vec<Entry>> {
    let stored = member.range(KeyRange::prefix("/"))?;
    let mut objects = Vec::from_iter(stored.into_iter().map(|kv| Entry {
        key: kv.key,
        value: kv.value,
        create_revision: kv.create_revision.unsigned_abs(),
        mod_revision: kv.mod_revision.unsigned_abs(),
        lease: 0,
    }));
    decrypt_entries(&mut objects, keys.map(|keys| keys.root_keys().join("\n")).as_deref())?;
    objects.retain(|entry| entry.key.starts_with(b"/registry/"));
    Ok(objects)
}
