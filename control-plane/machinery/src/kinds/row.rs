//! Builders for the built-in kinds: constructors with the usual defaults, and methods that override them.

use std::borrow::Cow;

use features::Gate;

use crate::kind::{FieldSelectorErrors, Kind, STORAGE_ROOT, SelectableField, Subresource, Verb, Verbs};

/// Returns a namespaced kind of version v1 that is stored at `/registry/PLURAL` and supports every verb.
pub(super) fn namespaced(group: &'static str, kind: &'static str, plural: &'static str) -> Kind {
    row(group, kind, plural, true)
}

/// Creates a cluster-scoped kind with the same defaults as `namespaced`.
pub(super) fn cluster(group: &'static str, kind: &'static str, plural: &'static str) -> Kind {
    row(group, kind, plural, false)
}

/// Creates a review kind, which is not stored and supports only `create`.
pub(super) fn review(group: &'static str, kind: &'static str, plural: &'static str) -> Kind {
    cluster(group, kind, plural).not_stored(Verbs::CREATE)
}

fn row(group: &'static str, kind: &'static str, plural: &'static str, namespaced: bool) -> Kind {
    Kind {
        group: group.into(),
        kind: kind.into(),
        list_kind: format!("{kind}List").into(),
        plural: plural.into(),
        singular: kind.to_ascii_lowercase().into(),
        short_names: Vec::new(),
        categories: Vec::new(),
        namespaced,
        versions: vec!["v1".into()],
        storage_group: group.into(),
        storage_version: "v1".into(),
        hash_version: None,
        verbs: Verbs::ALL,
        subresources: Vec::new(),
        storage_prefix: Some(format!("{STORAGE_ROOT}/{plural}").into()),
        generation: false,
        selectable_fields: Vec::new(),
        field_selector_errors: FieldSelectorErrors::OnlyMetadata,
        definition: None,
        gate: None,
    }
}

impl Kind {
    pub(super) fn short(mut self, names: &[&'static str]) -> Kind {
        self.short_names = names.iter().map(|n| Cow::Borrowed(*n)).collect();
        self
    }

    pub(super) fn category(mut self, category: &'static str) -> Kind {
        self.categories.push(category.into());
        self
    }

    /// Adds the kind to the category `all`, which `kubectl get all` lists.
    pub(super) fn in_all(self) -> Kind {
        self.category("all")
    }

    pub(super) fn behind(mut self, gate: Gate) -> Kind {
        self.gate = Some(gate);
        self
    }

    /// Applies `change` to the kind if `holds` is true, and otherwise returns the kind unchanged.
    pub(super) fn when(self, holds: bool, change: impl FnOnce(Kind) -> Kind) -> Kind {
        if holds { change(self) } else { self }
    }

    pub(super) fn keeps_generation(mut self) -> Kind {
        self.generation = true;
        self
    }

    /// Stores the kind below `/registry/PREFIX` instead of below its plural name.
    pub(super) fn stored_at(mut self, prefix: &str) -> Kind {
        self.storage_prefix = Some(format!("{STORAGE_ROOT}/{prefix}").into());
        self
    }

    pub(super) fn not_stored(mut self, verbs: Verbs) -> Kind {
        self.storage_prefix = None;
        self.verbs = verbs;
        self
    }

    pub(super) fn without(mut self, verb: Verb) -> Kind {
        self.verbs = self.verbs.without(verb);
        self
    }

    /// Sets the served versions and the storage version, in place of v1. The first served version is preferred.
    pub(super) fn versions(mut self, served: &[&'static str], storage: &'static str) -> Kind {
        self.versions = served.iter().map(|v| Cow::Borrowed(*v)).collect();
        self.storage_version = storage.into();
        self
    }

    /// Adds the subresource `name`, whose body has the kind `kind` in the same API group and version as the parent resource.
    pub(super) fn sub(mut self, name: &'static str, kind: &'static str, verbs: Verbs) -> Kind {
        self.subresources.push(Subresource { name: name.into(), verbs, group: None, version: None, kind: kind.into() });
        self
    }

    /// Adds a subresource whose body has a kind from another API group, such as the `Scale` of `autoscaling/v1`.
    pub(super) fn sub_of(
        mut self,
        name: &'static str,
        (group, version, kind): (&'static str, &'static str, &'static str),
        verbs: Verbs,
    ) -> Kind {
        self.subresources.push(Subresource {
            name: name.into(),
            verbs,
            group: Some(group.into()),
            version: Some(version.into()),
            kind: kind.into(),
        });
        self
    }

    /// Adds a subresource whose body is of the parent's own kind.
    pub(super) fn own_sub(mut self, name: &'static str, verbs: Verbs) -> Kind {
        let kind = self.kind.clone();
        self.subresources.push(Subresource { name: name.into(), verbs, group: None, version: None, kind });
        self
    }

    pub(super) fn status(self) -> Kind {
        self.own_sub("status", Verbs::GET_PATCH_UPDATE)
    }

    pub(super) fn scale(self) -> Kind {
        self.sub_of("scale", ("autoscaling", "v1", "Scale"), Verbs::GET_PATCH_UPDATE)
    }

    /// Adds a selectable field whose label is also its path.
    pub(super) fn field(self, label: &'static str) -> Kind {
        self.field_or(label, "")
    }

    /// Adds a selectable field that has the value `absent` when it is unset.
    pub(super) fn field_or(self, label: &'static str, absent: &'static str) -> Kind {
        self.field_at(label, &[label], absent)
    }

    /// Adds a field that field selectors can use under the name `label`, which differs from the field's path in the stored object. The
    /// value is read from the first of `paths` that is set and not empty. If there is none, the value is `absent`.
    pub(super) fn field_at(mut self, label: &'static str, paths: &[&'static str], absent: &'static str) -> Kind {
        self.field_selector_errors = FieldSelectorErrors::NotSupported;
        self.selectable_fields.push(SelectableField {
            label: label.into(),
            paths: paths.iter().map(|p| Cow::Borrowed(*p)).collect(),
            absent: absent.into(),
        });
        self
    }

    /// Sets the API version from which the `storageVersionHash` in discovery is computed. This is needed for a kind that upstream hashes
    /// with an earlier version than the one that is stored here.
    pub(super) fn hashed_as(mut self, version: &'static str) -> Kind {
        self.hash_version = Some(version.into());
        self
    }
}
