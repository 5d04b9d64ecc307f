//! Tracks which manager owns which fields after a create, an update or a patch.
//!
//! Most writes change only fields that their manager already owns. Such a write renews the time of its manager's entry and reads no other
//! entry.

use std::sync::LazyLock;

use serde_json::{Map, Value};

use super::compare::{Comparison, compare};
use super::fast_path::{Change, OwnershipChange};
use super::field_set::FieldSet;
use super::managed::{self, Manager, Managers, VersionedSet};
use super::updater::Updater;
use super::versions::OtherVersion;
use super::{ApplyError, FieldManager, ObjectType, put_list, take_managed_fields};
use crate::lookup::same;
use crate::meta::ObjectExt;

/// The maximum number of `Update` entries in an object's `managedFields`. Older entries are merged into one.
pub(super) const MAX_UPDATE_MANAGERS: usize = 10;
/// The manager name of the `managedFields` entry into which the oldest `Update` entries are merged when an object has too many.
const OLD_ENTRIES_MANAGER: &str = "ancient-changes";

/// The fields that no field manager ever owns: those that identify the object, and those that only the server sets.
static STRIPPED_FIELDS: LazyLock<FieldSet> = LazyLock::new(|| {
    FieldSet::of_fields(&[
        &["apiVersion"],
        &["kind"],
        &["metadata"],
        &["metadata", "name"],
        &["metadata", "namespace"],
        &["metadata", "creationTimestamp"],
        &["metadata", "selfLink"],
        &["metadata", "uid"],
        &["metadata", "clusterName"],
        &["metadata", "generation"],
        &["metadata", "managedFields"],
        &["metadata", "resourceVersion"],
    ])
});

/// Records the fields that a create, update or patch changed, and returns `new` with its `managedFields`.
///
/// `live` is the stored object in the request's version, or `None` for a create. An object whose ownership is not tracked stays untracked.
/// The request's own `managedFields` are used if they are valid, so that clients can edit or reset them.
pub fn update_managed_fields<T: ObjectType>(
    writer: &FieldManager<'_, T>,
    live: Option<&Value>,
    mut new: Value,
) -> Value {
    let theirs = take_managed_fields(&mut new);
    let list = match live {
        Some(live) => after_update(writer, live, &new, theirs),
        None => after_create(writer, &new, theirs.as_ref()),
    };
    put_list(&mut new, list);
    new
}

fn after_create(writer: &FieldManager<'_, impl ObjectType>, new: &Value, theirs: Option<&Value>) -> Option<Value> {
    let empty = writer.object_type.empty();
    if let Some(managers) = from_request(writer, theirs) {
        return encoded(tracked(writer, &empty, new, managers, writer.manager));
    }
    let changed = changed_fields(writer, &empty, new)?;
    let fields = changed.modified.union(changed.added);
    let owned = VersionedSet { fields, api_version: writer.api_version.to_owned(), time: Some(writer.now.to_owned()) };
    let manager = Manager::new(writer.manager, false, writer.api_version, writer.subresource);
    (!owned.fields.is_empty()).then(|| Value::Array(vec![managed::entry(&manager, &owned)]))
}

/// Returns the fields that a write added, removed or modified, except those that its field manager can never own. Returns `None` if `old`
/// and `new` cannot be compared.
pub(super) fn changed_fields(
    writer: &FieldManager<'_, impl ObjectType>,
    old: &Value,
    new: &Value,
) -> Option<Comparison> {
    let changed = compare(writer.object_type.root(), old, new).ok()?;
    Some(changed.without(writer.reset).less(&STRIPPED_FIELDS))
}

fn after_update(
    writer: &FieldManager<'_, impl ObjectType>,
    live: &Value,
    new: &Value,
    theirs: Option<Value>,
) -> Option<Value> {
    let known = live.field(&["metadata", "managedFields"]);
    if writer.subresource.is_empty() && managed::is_reset(theirs.as_ref()) {
        return None;
    }
    let is_known = matches!((&theirs, known), (Some(theirs), Some(known)) if same(theirs, known));
    if !is_known && let Some(managers) = from_request(writer, theirs.as_ref()) {
        return updated(writer, live, new, managers);
    }
    let known = known?;
    let own = Manager::new(writer.manager, false, writer.api_version, writer.subresource);
    let entries = known.as_array().map_or(&[][..], Vec::as_slice);
    let mine = entries.iter().position(|entry| own.has(entry));
    let touch = |entry: &Value| touch(writer, live, new, entry);
    let touched = touch(mine.map_or(&Value::Null, |index| &entries[index]));
    let mut others = (0..).zip(entries).filter(|(index, _)| Some(*index) != mine);
    let is_foreign = |entry: &Value| {
        let version = Updater(writer).version(entry.text(&["apiVersion"]));
        matches!(version, OtherVersion::Same) && touch(entry) == OwnershipChange::Foreign
    };
    let renews = touched == OwnershipChange::Own && others.all(|(_, entry)| is_foreign(entry));
    if touched != OwnershipChange::Nothing && !renews {
        let managers = managed::decode(Some(known)).ok()?;
        return updated(writer, live, new, managers);
    }
    // What the client sent is the same, and nobody else's.
    let mut list = theirs.filter(|_| is_known).unwrap_or_else(|| known.clone());
    if let (true, Some(index), Value::Array(entries)) = (renews, mine, &mut list) {
        entries[index]["time"] = writer.now.into();
        managed::sort(entries);
    }
    Some(list)
}

/// Returns the `managedFields` list after an update. Ownership tracking never rejects an update. If the object cannot be converted to the
/// API version of some field manager, the update is tracked without any conversion, as if all managers had used the request's version.
fn updated<T: ObjectType>(
    writer: &FieldManager<'_, T>,
    live: &Value,
    new: &Value,
    managers: Managers,
) -> Option<Value> {
    let converts = |owned: &VersionedSet| {
        let version = Updater(writer).version(&owned.api_version);
        matches!(version, OtherVersion::Converted(_))
    };
    let before = managers.values().any(converts).then(|| managers.clone());
    let after = match (tracked(writer, live, new, managers, writer.manager), before) {
        (Err(_), Some(managers)) => {
            let unconverted = FieldManager { versions: None, ..*writer };
            tracked(&unconverted, live, new, managers, writer.manager)
        }
        (after, _) => after,
    };
    encoded(after)
}

/// Classifies how a write affects the fields owned by one `managedFields` entry.
fn touch(writer: &FieldManager<'_, impl ObjectType>, old: &Value, new: &Value, entry: &Value) -> OwnershipChange {
    let change = Change {
        node: writer.object_type.root(),
        old,
        new,
        owned: entry.get("fieldsV1"),
        reset: Some(writer.reset),
        nobodys: Some(&STRIPPED_FIELDS),
    };
    change.touch()
}

/// Returns the field managers from `theirs`, the `managedFields` that the client sent in its request. Returns `None` if they are empty or
/// invalid, or if the request is for a subresource and so may not set them.
fn from_request(writer: &FieldManager<'_, impl ObjectType>, theirs: Option<&Value>) -> Option<Managers> {
    let theirs = theirs.filter(|_| writer.subresource.is_empty())?;
    let managers = managed::decode(Some(theirs)).ok()?;
    (!managers.is_empty()).then_some(managers)
}

fn encoded(managers: Result<Managers, ApplyError>) -> Option<Value> {
    managed::encode(&capped(managers.ok()?))
}

/// Returns the managers and their fields after an update from `old` to `new`.
pub(super) fn tracked(
    writer: &FieldManager<'_, impl ObjectType>,
    old: &Value,
    new: &Value,
    managers: Managers,
    name: &str,
) -> Result<Managers, ApplyError> {
    // The update is made as somebody unknown first: what it owns afterwards is what it changed.
    let current = Manager::new("current-operation", false, writer.api_version, writer.subresource);
    let manager = Manager::new(name, false, writer.api_version, writer.subresource);
    let mut managers = Updater(writer).update(old, new, managers, &current)?;
    strip(&mut managers, &current);
    if let Some(mut changed) = managers.remove(&current) {
        if let Some(before) = managers.remove(&manager) {
            changed.fields = changed.fields.union(before.fields);
        }
        changed.time = Some(writer.now.to_owned());
        managers.insert(manager, changed);
    }
    Ok(managers)
}

/// Removes the fields that are never tracked in `managedFields` from the fields that `manager` owns. The manager is removed if it then owns
/// nothing.
pub(super) fn strip(managers: &mut Managers, manager: &Manager) {
    let Some(owned) = managers.get_mut(manager) else {
        return;
    };
    owned.fields = std::mem::take(&mut owned.fields).difference(&STRIPPED_FIELDS);
    if owned.fields.is_empty() {
        managers.remove(manager);
    }
}

/// Merges the oldest `Update` entries of `managedFields`, per API version, until at most `MAX_UPDATE_MANAGERS` of them remain.
fn capped(mut managers: Managers) -> Managers {
    let mut updates: Vec<Manager> = managers.keys().filter(|manager| !manager.applies).cloned().collect();
    if updates.len() <= MAX_UPDATE_MANAGERS {
        return managers;
    }
    updates.sort_by_key(|manager| (managers[manager].time.clone(), manager.clone()));
    let mut left = updates.len();
    let mut first: Map<String, Value> = Map::new();
    for (index, manager) in updates.iter().enumerate() {
        if left <= MAX_UPDATE_MANAGERS {
            break;
        }
        let bucket = Manager::new(OLD_ENTRIES_MANAGER, false, &manager.api_version, "");
        let Some(earlier) = first.get(&manager.api_version).and_then(Value::as_u64) else {
            first.insert(manager.api_version.clone(), index.into());
            continue;
        };
        let Some(mut owned) = managers.remove(manager) else {
            continue;
        };
        for older in [managers.remove(&updates[earlier as usize]), managers.remove(&bucket)].into_iter().flatten() {
            owned.fields = owned.fields.union(older.fields);
        }
        managers.insert(bucket, owned);
        left -= 1;
    }
    managers
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::schema::Schema;

    /// Generates small random Services. They cover three kinds of field ownership: the labels are a map, the ports are a keyed list, and
    /// the selector is owned as a whole.
    fn service() -> impl Strategy<Value = Value> {
        let words = || proptest::collection::btree_map("[ab]", "[xy]", 0..3);
        let ports = proptest::collection::btree_map(80..83, "[xy]", 0..3);
        (words(), words(), ports, any::<bool>()).prop_map(|(labels, selector, ports, turned)| {
            let mut ports: Vec<Value> =
                ports.iter().map(|(port, name)| json!({"name": name, "port": port, "protocol": "TCP"})).collect();
            if turned {
                ports.reverse();
            }
            json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "a", "labels": labels},
                "spec": {"selector": selector, "ports": ports}, "status": {"loadBalancer": {}}})
        })
    }

    proptest! {
            /// Checks that the fast path for writes computes the same `managedFields` as a comparison of all fields of all field managers.
            #[test]
            fn fast_path_computes_the_same_managed_fields_as_the_full_comparison(
                writes in proptest::collection::vec(("[ab]", service()), 2..6),
            ) {
                let object_type = crate::BuiltInType::of(Schema::newest(), "", "v1", "Service").expect("a known kind");
                let reset = FieldSet::of_fields(&[&["status"]]);
                let mut live: Option<Value> = None;
                for (second, (manager, new)) in writes.into_iter().enumerate() {
                    let now = format!("2026-01-01T00:00:{second:02}Z");
                    let writer = FieldManager {
                        object_type,
                        api_version: "v1",
                        manager: &manager,
                        subresource: "",
                        reset: &reset,
                        now: &now,
    versions: None,
                    };
                    let quick = update_managed_fields(&writer, live.as_ref(), new.clone());
                    let known = live.as_ref().and_then(|live| live.pointer("/metadata/managedFields"));
                    let managers = managed::decode(known).expect("written here");
                    let mut old = live.clone().unwrap_or_else(|| object_type.empty());
                    take_managed_fields(&mut old);
                    // An object without owners stays so.
                    let is_tracked = live.is_none() || known.is_some();
                    let long = encoded(tracked(&writer, &old, &new, managers, &manager))
                        .filter(|_| is_tracked);
                    prop_assert_eq!(quick.pointer("/metadata/managedFields"), long.as_ref());
                    live = Some(quick);
                }
            }
        }
}
