//! Computes how an update or an apply changes the fields of every manager.
//!
//! A manager that changes a field takes it from the other managers. An applier that tries this without force gets a conflict. Fields that
//! it applied last time and now omits are removed if nobody else owns them.
//!
//! Upstream: `vendor/sigs.k8s.io/structured-merge-diff/v6/merge/update.go`.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::compare::{Comparison, compare};
use super::field_set::FieldSet;
use super::managed::{Manager, Managers, VersionedSet};
use super::merge::{merge, remove};
use super::path::show;
use super::shape::TypeRef;
use super::versions::OtherVersion;
use super::walk::fields_of;
use super::{ApplyError, Conflict, FieldManager, ObjectType};

/// The maximum size of the conflicts reported for one apply. Further conflicts are only counted.
const MAX_CONFLICT_BYTES: usize = 256 * 1024;

/// The fields that a manager may take from other managers without a conflict.
#[derive(Clone, Copy)]
pub(super) enum ConflictPolicy<'a> {
    All,
    Only(&'a FieldSet),
}

/// Computes which manager owns which fields after one write.
pub(super) struct Updater<'w, 'a, T>(pub(super) &'w FieldManager<'a, T>);

/// An API version in which a manager's field paths are expressed.
#[derive(Clone, Copy)]
struct Version<'v, P> {
    api_version: &'v str,
    root: P,
}

impl<P: TypeRef> Version<'_, P> {
    /// Returns the set of the fields of `object`. It has the leaf fields, and also the declared struct fields in which they are nested.
    fn fields(self, object: &Value) -> FieldSet {
        fields_of(self.root, object).with_named_fields(self.root)
    }

    /// Returns the object `pruned` with the fields in `owned` added back from `merged`, the object as it was before pruning.
    fn put_back(self, merged: &Value, pruned: &Value, owned: &FieldSet) -> Value {
        let kept = self.fields(pruned).union(owned.with_named_fields(self.root));
        remove(self.root, merged, &self.fields(merged).difference(&kept))
    }
}

impl<'a, T: ObjectType> Updater<'_, 'a, T> {
    /// Returns `managers` updated for a non-apply write in which `manager` changed the object from `live` to `new`. That manager takes
    /// ownership of the fields that it added or modified.
    pub(super) fn update(
        &self,
        live: &Value,
        new: &Value,
        mut managers: Managers,
        manager: &Manager,
    ) -> Result<Managers, ApplyError> {
        let comparison = self.take(live, new, &mut managers, manager, ConflictPolicy::All)?;
        let mine = managers.remove(manager).unwrap_or_default().fields;
        let fields = mine
            .difference(&comparison.removed)
            .union(comparison.modified)
            .union(comparison.added)
            .recursive_difference(self.0.reset);
        if !fields.is_empty() {
            managers.insert(manager.clone(), self.owned(fields, None));
        }
        Ok(managers)
    }

    /// Merges `config` into `live` for `manager`, and returns the new object and its managers.
    pub(super) fn apply(
        &self,
        live: &Value,
        config: &Value,
        mut managers: Managers,
        manager: &Manager,
        may_take: ConflictPolicy<'_>,
    ) -> Result<(Value, Managers), ApplyError> {
        let root = self.requested().root;
        let merged = merge(root, live, config)
            .map_err(|error| ApplyError::Internal(format!("failed to merge config: {error}")))?;
        let fields = fields_of(root, config).recursive_difference(self.0.reset);
        let last = managers.remove(manager);
        let time = last.as_ref().and_then(|last| last.time.clone());
        managers.insert(manager.clone(), self.owned(fields, time));
        let pruned = match &last {
            Some(last) => self
                .prune(&merged, &managers, last)
                .map_err(|error| ApplyError::Internal(format!("failed to prune fields: {error}")))?,
            None => None,
        };
        let new = pruned.unwrap_or(merged);
        self.take(live, &new, &mut managers, manager, may_take)?;
        Ok((new, managers))
    }

    /// Returns how `api_version`, the API version of a field manager's entry, relates to the API version of the request.
    pub(super) fn version(&self, api_version: &str) -> OtherVersion<T> {
        match self.0.versions {
            Some(versions) if api_version != self.0.api_version => versions.find(api_version),
            _ => OtherVersion::Same,
        }
    }

    fn owned(&self, fields: FieldSet, time: Option<String>) -> VersionedSet {
        VersionedSet { fields, api_version: self.0.api_version.to_owned(), time }
    }

    fn requested(&self) -> Version<'a, T::TypeRef> {
        Version { api_version: self.0.api_version, root: self.0.object_type.root() }
    }

    /// Returns the API version, with its schema, in which to interpret the field set of a manager that wrote in `api_version`. Returns
    /// `None` if that API version has been removed.
    fn resolve<'v>(&self, api_version: &'v str) -> Option<Version<'v, T::TypeRef>>
    where
        'a: 'v,
    {
        match self.version(api_version) {
            OtherVersion::Same => Some(self.requested()),
            OtherVersion::Converted(object_type) => Some(Version { api_version, root: object_type.root() }),
            OtherVersion::Removed => None,
        }
    }

    fn convert<'o>(&self, object: &'o Value, from: &str, to: &str) -> Result<Cow<'o, Value>, String> {
        match self.0.versions {
            Some(versions) if from != to => versions.convert(object, from, to).map(Cow::Owned),
            _ => Ok(Cow::Borrowed(object)),
        }
    }

    /// Converts `live` and `new` to the API version `version`, and returns the fields that differ between them in that version.
    fn compare(&self, live: &Value, new: &Value, version: Version<'_, T::TypeRef>) -> Result<Comparison, ApplyError> {
        let failed = |what: &str, error| ApplyError::Internal(format!("failed to {what}: {error}"));
        // Both are asked for before either can fail, so that a webhook gets them in one call.
        let [live, new] = [live, new].map(|object| self.convert(object, self.0.api_version, version.api_version));
        let live = live.map_err(|error| failed("convert old object", error))?;
        let new = new.map_err(|error| failed("convert new object", error))?;
        let comparison = compare(version.root, &live, &new).map_err(|error| failed("compare objects", error))?;
        Ok(comparison.without(self.0.reset))
    }

    /// Removes the fields that differ between `live` and `new` from the field sets of all managers other than `manager`, and returns the
    /// comparison of the two objects. Fails with a conflict if another manager would lose a field that `may_take` does not allow to be
    /// taken.
    fn take(
        &self,
        live: &Value,
        new: &Value,
        managers: &mut Managers,
        manager: &Manager,
        may_take: ConflictPolicy<'_>,
    ) -> Result<Comparison, ApplyError> {
        managers.retain(|_, owned| self.resolve(&owned.api_version).is_some());
        let requested = self.compare(live, new, self.requested())?;
        let names: BTreeSet<&str> = managers.values().map(|o| o.api_version.as_str()).collect();
        let converted: Vec<Result<(String, Comparison), ApplyError>> = names
            .into_iter()
            .filter_map(|name| self.resolve(name))
            .filter(|version| version.api_version != self.0.api_version)
            .map(|version| Ok((version.api_version.to_owned(), self.compare(live, new, version)?)))
            .collect();
        let converted: BTreeMap<_, _> = converted.into_iter().collect::<Result<_, _>>()?;
        let mut conflicts = Conflicts::default();
        for (other, owned) in managers.iter_mut().filter(|(other, _)| *other != manager) {
            let comparison = converted.get(&owned.api_version).unwrap_or(&requested);
            let modified = owned.fields.intersection(&comparison.modified);
            let lost = modified.union(owned.fields.intersection(&comparison.added));
            if let ConflictPolicy::Only(free) = may_take {
                conflicts.add(other, &lost.clone().difference(free));
            }
            owned.fields = std::mem::take(&mut owned.fields).difference(&lost).difference(&comparison.removed);
        }
        conflicts.reject()?;
        managers.retain(|_, owned| !owned.fields.is_empty());
        Ok(requested)
    }

    /// Removes from `merged` the fields that a field manager set in its previous apply, `last`, and has now left out, unless another
    /// manager owns them. Returns the pruned object, or `None` if there are no such fields.
    fn prune(&self, merged: &Value, managers: &Managers, last: &VersionedSet) -> Result<Option<Value>, String> {
        let applied_in = self.resolve(&last.api_version);
        let Some(own) = applied_in.filter(|_| !last.fields.is_empty()) else {
            return Ok(None);
        };
        let mut owned: BTreeMap<&str, (Version<'_, T::TypeRef>, FieldSet)> = BTreeMap::new();
        for manager in managers.values() {
            if let Some(version) = self.resolve(&manager.api_version) {
                let entry = owned.entry(version.api_version);
                let (_, all) = entry.or_insert_with(|| (version, FieldSet::default()));
                *all = std::mem::take(all).union(manager.fields.clone());
            }
        }
        let requested = self.0.api_version;
        let whole = self.convert(merged, requested, own.api_version)?;
        let last = last.fields.with_named_fields(own.root);
        let mut pruned = remove(own.root, &whole, &last);
        if let Some((_, fields)) = owned.remove(own.api_version) {
            pruned = own.put_back(&whole, &pruned, &fields);
        }
        // What the manager never owned itself stays.
        let all = own.fields(&whole);
        let missing = |pruned: &Value| {
            let missing = all.clone().difference(&own.fields(pruned));
            missing.intersection(&last)
        };
        let mut gone = missing(&pruned);
        if !gone.is_empty() && !owned.is_empty() {
            let mut pruned_in = own.api_version;
            for (name, (version, fields)) in owned {
                let merged = self.convert(merged, requested, name);
                let converted = self.convert(&pruned, pruned_in, name);
                let (merged, converted) = (merged?, converted?.into_owned());
                pruned = version.put_back(&merged, &converted, &fields);
                pruned_in = name;
            }
            gone = missing(&*self.convert(&pruned, pruned_in, own.api_version)?);
        }
        if gone.is_empty() {
            return Ok(None);
        }
        let pruned = remove(own.root, &whole, &gone);
        if own.api_version == requested {
            Ok(Some(pruned))
        } else {
            Ok(Some(self.convert(&pruned, own.api_version, requested)?.into_owned()))
        }
    }
}

/// The conflicts of an apply: changed fields that other managers own, up to the reporting limit.
#[derive(Default)]
struct Conflicts {
    from_request: Vec<Conflict>,
    bytes: usize,
    more: usize,
}

impl Conflicts {
    fn add(&mut self, owner: &Manager, fields: &FieldSet) {
        if fields.is_empty() {
            return;
        }
        let manager = owner.show();
        fields.visit(&mut |path| {
            if self.bytes >= MAX_CONFLICT_BYTES {
                self.more += 1;
                return;
            }
            let path = show(path);
            self.bytes += manager.len() + path.len();
            let manager = manager.clone();
            self.from_request.push(Conflict { manager, path });
        });
    }

    fn reject(mut self) -> Result<(), ApplyError> {
        if let (1.., Some(last)) = (self.more, self.from_request.last()) {
            let manager = last.manager.clone();
            let path = format!("... and {} more fields", self.more);
            self.from_request.push(Conflict { manager, path });
        }
        if self.from_request.is_empty() { Ok(()) } else { Err(ApplyError::Conflicts(self.from_request)) }
    }
}
