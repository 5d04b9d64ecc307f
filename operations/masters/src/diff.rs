//! Lists the objects that differ between the cluster and the old data that a repair of a master has set aside (ADR 0095).

mod export;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use api_server::{Entry, Revision};
use raft_store::StoppedMember;

use crate::contents::objects;
use crate::{reset, staging};
pub use export::prepare_export;

/// The key prefixes that the diff ignores: their objects change all the time, and nobody restores them.
const LEFT_OUT: [&[u8]; 3] = [b"/registry/events/", b"/registry/leases/", b"/registry/masterleases/"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    OnlyInOldData,
    Changed,
    /// The object exists in the cluster, but not in the old data that a repair of the master has set aside. It may have been deleted in
    /// that old data.
    OnlyInCluster,
}

pub struct Difference {
    pub kind: Kind,
    /// The object as it is stored in the old data that a repair has set aside. If the old data lacks the object, this is the object as the
    /// cluster stores it.
    pub entry: Entry,
}

pub struct Diff {
    /// The objects that differ between the current cluster and the old datastore that a repair has set aside, newest first.
    pub differences: Vec<Difference>,
    /// The reason why the old datastore, which a repair of the master has set aside, could not be read completely. It is `None` if all of
    /// it was read.
    pub damage: Option<String>,
}

impl Diff {
    /// Compares the datastore in `old_data` with a `snapshot` of the current cluster. `server` is the directory of a master of that
    /// cluster. This writes only to `scratch`, which the caller removes.
    pub fn of(server: &Path, old_data: &Path, snapshot: &Path, scratch: &Path) -> Result<Self> {
        let name = old_data.display();
        ensure!(
            raft_store::identity_file(old_data).is_file(),
            "{name} holds no datastore: give a directory such as DATA_DIR/server/store/lost+found/repair-1"
        );
        let (old, current) = (scratch.join("old"), scratch.join("current"));
        staging::copy(old_data, &old).with_context(|| format!("cannot copy {name}"))?;
        let member = StoppedMember::open_accepting_loss(&old).with_context(|| format!("cannot read {name}"))?;
        raft_store::restore(snapshot, &reset::only_member(&current))?;
        let keys = crate::keys::bundle_on(server)?;
        let read = |member: &StoppedMember| objects(member, Some(&keys));
        let current = read(&StoppedMember::open(&current)?)?;
        Ok(Self {
            differences: compare(read(&member)?, member.revision().unsigned_abs(), current),
            damage: member.defect().map(str::to_owned),
        })
    }
}

/// Returns the differences between the `old` and the `current` objects. An object that the cluster created after `old_revision` cannot have
/// been in the old data, so it does not count as a difference.
fn compare(old: Vec<Entry>, old_revision: Revision, current: Vec<Entry>) -> Vec<Difference> {
    let mut current = BTreeMap::from_iter(current.into_iter().map(|entry| (entry.key.clone(), entry)));
    let mut found = Vec::new();
    for entry in old {
        let kind = match current.remove(&entry.key) {
            None => Kind::OnlyInOldData,
            Some(same) if same.value == entry.value => continue,
            Some(_) => Kind::Changed,
        };
        found.push(Difference { kind, entry });
    }
    let rest = current.into_values().filter(|entry| entry.create_revision <= old_revision);
    found.extend(rest.map(|entry| Difference { kind: Kind::OnlyInCluster, entry }));
    found.retain(|found| !LEFT_OUT.iter().any(|prefix| found.entry.key.starts_with(prefix)));
    found.sort_by_key(|found| (found.kind == Kind::OnlyInCluster, Reverse(found.entry.mod_revision)));
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(all: &[(&str, &'static str, Revision)]) -> Vec<Entry> {
        let entry = |(name, value, revision): &(&str, &'static str, Revision)| Entry {
            key: format!("/registry/{name}").into(),
            value: (*value).into(),
            create_revision: *revision,
            mod_revision: *revision,
            lease: 0,
        };
        all.iter().map(entry).collect()
    }

    #[test]
    fn diff_of_a_repaired_masters_old_data_lists_the_changes_that_the_cluster_does_not_have() {
        let old = [("same", "a", 2), ("updated", "b", 8), ("created", "a", 9), ("leases/x", "a", 10)];
        let current = [("same", "a", 2), ("updated", "a", 3), ("deleted", "a", 4), ("later", "a", 11)];
        let found = compare(entries(&old), 10, entries(&current));
        let found = Vec::from_iter(found.iter().map(|found| (found.kind, found.entry.mod_revision)));
        assert_eq!(found, [(Kind::OnlyInOldData, 9), (Kind::Changed, 8), (Kind::OnlyInCluster, 4)]);
    }
}
