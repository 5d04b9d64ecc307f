//! Builds the resources that a CRD defines.

use std::sync::Arc;

use admission::WebhookServers;
use api_machinery::{FieldSelectorErrors, Kind, ObjectExt, STORAGE_ROOT, Subresource, Text, Verb, Verbs};
use features::Features;
use serde_json::Value;
use structural::{Crd, Version, condition};

use super::defaulting::is_stored_in;
use super::{CrdState, View};
use crate::registry::Resource;
use crate::registry::conversion::{Conversion, Converter, CustomVersions};
use crate::registry::types::Types;
use crate::storage::cache::{CachedObject, Caches, KindCache, Layout};
use crate::storage::scope::Scope;

/// A CRD with the resources and the cache that were built from it.
#[derive(Clone)]
pub(crate) struct CrdInfo {
    pub object: Arc<CachedObject>,
    pub spec: Arc<Crd>,
    pub crd_state: Arc<CrdState>,
    pub cache: Arc<KindCache>,
    /// Whether the CRD's objects would be stored under a built-in kind's key prefix. Such a CRD is not served.
    pub is_reserved: bool,
    /// Whether the cache has objects that are stored in another version than the storage version.
    pub is_mixed: bool,
    /// The resource of each served version of the CRD, with the preferred version first. It is empty until the CRD's names are accepted.
    pub served: Vec<Arc<Resource>>,
    /// The CRD's API resource in the storage version. That version is not necessarily served.
    pub stored: Option<Arc<Resource>>,
}

impl CrdInfo {
    pub fn new(
        object: Arc<CachedObject>,
        value: &Value,
        caches: &Caches,
        webhooks: &WebhookServers,
        features: Features,
    ) -> Self {
        let spec = Arc::new(Crd::with_text(value, object.json().into_owned(), features));
        let name = object.name();
        let crd_state = CrdState::new(name, object.revision, spec.terminating);
        let prefix = prefix(&spec);
        let key_prefix = format!("{prefix}/");
        let is_reserved = caches.is_reserved(&key_prefix);
        let cache = if is_reserved {
            Arc::new(KindCache::new(key_prefix, Layout::Whole, Arc::default(), 0))
        } else {
            caches.at_prefix(&key_prefix)
        };
        let stored = spec.storage_version().cloned().filter(|_| !is_reserved);
        let is_mixed = stored
            .as_ref()
            .is_some_and(|stored| cache.all(&Scope::everything()).iter().any(|object| !is_stored_in(stored, object)));
        let crd_state = Arc::new(crd_state);
        let mut crd = Self { cache, is_reserved, is_mixed, crd_state, served: Vec::new(), stored: None, object, spec };
        let Some(stored) = stored else {
            return crd;
        };
        let state = format!("{} {}", value.uid(), value.generation());
        let converter = match &crd.spec.conversion {
            structural::Conversion::None => None,
            structural::Conversion::Webhook(webhook) => Some(Arc::new(Converter::new(webhook.clone(), webhooks))),
        };
        let all = Arc::new(CustomVersions { spec: crd.spec.clone(), converter: converter.clone() });
        let resource = |version: &Arc<Version>| {
            let kind = kind(&crd.spec, version, &stored, &state, &prefix);
            crd.resource(kind, version, &stored, &all, features)
        };
        // An old version may have been removed from `storedVersions` too early, so the cached objects count too.
        let is_plain = !is_mixed && value.list(&["status", "storedVersions"]).len() <= 1;
        let served = |version: &Arc<Version>| {
            let resource = resource(version);
            Arc::new(match &converter {
                Some(converter) if !is_plain || version.name != stored.name => {
                    let (version, stored) = (version.clone(), stored.clone());
                    let view = View::new(crd.cache.clone(), version, stored, converter.clone());
                    Resource {
                        conversion: None,
                        cache: Some(view.cache.clone()),
                        view: Some(Arc::new(view)),
                        ..resource
                    }
                }
                _ => resource,
            })
        };
        let versions = crd.spec.versions.iter().filter(|v| v.served);
        let served = if crd.spec.established { versions.map(served).collect() } else { Vec::new() };
        let stored = Arc::new(resource(&stored));
        crd.served = served;
        crd.stored = Some(stored);
        crd
    }

    fn resource(
        &self,
        kind: Kind,
        version: &Arc<Version>,
        stored: &Arc<Version>,
        all: &Arc<CustomVersions>,
        features: Features,
    ) -> Resource {
        let conversion = (version.name != stored.name || self.is_mixed && all.converter.is_none())
            .then(|| Conversion::Custom { served: version.clone(), stored: stored.clone(), all: all.clone() });
        Resource {
            kind: Arc::new(kind),
            version: version.name.to_string(),
            api_version: version.api_version.to_string(),
            conversion,
            cache: Some(self.cache.clone()),
            view: None,
            stored_type: None,
            disabled_fields: Default::default(),
            stale_fields: Default::default(),
            strategy_options: &validation::CUSTOM_RESOURCE_OPTIONS,
            types: Types::Custom(version.clone()),
            crd_state: Some(self.crd_state.clone()),
            versions: Some(all.clone()),
            features,
        }
    }

    /// Returns whether another revision of the CRD defines the same resources.
    pub fn is_same(&self, value: &Value, object: &CachedObject) -> bool {
        let is = |name| condition(value, name) == Some(true);
        let spec = &self.spec;
        *spec.uid == *value.uid()
            && spec.names_accepted == condition(value, "NamesAccepted")
            && spec.established == is("Established")
            && spec.terminating == (is("Terminating") || value.is_being_deleted())
            && self.has_same_definition(object)
    }

    /// Returns whether `next` is the same CRD with the same `spec` and versions in use, so that it presents the stored objects in the same way.
    pub fn has_same_spec(&self, next: &Self) -> bool {
        next.spec.uid == self.spec.uid
            && next.is_mixed == self.is_mixed
            && part(&self.object.json(), &["spec"]) == part(&next.object.json(), &["spec"])
    }

    fn has_same_definition(&self, object: &CachedObject) -> bool {
        let same = |path| part(&self.object.json(), path) == part(&object.json(), path);
        same(&["spec"]) && same(&["status", "acceptedNames"]) && same(&["status", "storedVersions"])
    }

    /// Returns whether watches of this CRD's objects stay open when the CRD is updated to `next`. They do only if the CRD is being deleted
    /// and its UID and definition are unchanged, so that the watches can report the deletion of its objects.
    fn hands_watches_to(&self, next: &Self) -> bool {
        next.spec.terminating && next.spec.uid == self.spec.uid && self.has_same_definition(&next.object)
    }

    fn views(&self) -> impl Iterator<Item = &Arc<View>> {
        self.served.iter().filter_map(|r| r.view.as_ref())
    }

    /// Takes over the caches of webhook-converted objects from the `previous` definition of the CRD, so that their watches stay open. It
    /// does so only if the CRD is being deleted and its definition is unchanged. It must be called before `self` is shared with other
    /// tasks.
    pub fn inherit_views(&mut self, previous: &Self) {
        if !previous.hands_watches_to(self) {
            return;
        }
        for resource in self.served.iter_mut().filter_map(Arc::get_mut) {
            let same = (previous.served.iter()).find(|old| old.version == resource.version);
            let view = same.and_then(|old| old.view.clone());
            if let Some(view) = view.filter(|_| resource.view.is_some()) {
                resource.cache = Some(view.cache.clone());
                resource.view = Some(view);
            }
        }
    }

    /// Marks this definition of the CRD as outdated, because the definition `next` replaces it or the CRD was deleted.
    pub fn end(&self, next: Option<&Self>) {
        self.crd_state.end();
        if !next.is_some_and(|next| self.hands_watches_to(next)) {
            self.cache.end_watches();
        }
        for view in self.views() {
            match next {
                Some(next) if next.views().any(|kept| Arc::ptr_eq(kept, view)) => {}
                Some(next) if next.spec.uid == self.spec.uid => view.end(),
                _ => view.end_after_last_change(),
            }
        }
    }
}

/// Returns the bytes of the nested JSON object at `path`.
fn part<'o>(whole: &'o [u8], path: &[&str]) -> Option<&'o [u8]> {
    path.iter().try_fold(whole, |within, name| api_machinery::scan::sub_object(within, name))
}

fn prefix(spec: &Crd) -> String {
    let plural = spec.name.split('.').next().unwrap_or_default();
    format!("{STORAGE_ROOT}/{}/{plural}", spec.group)
}

fn kind(spec: &Crd, version: &Version, stored: &Version, state: &str, prefix: &str) -> Kind {
    let text = |text: &str| Text::Owned(text.to_owned());
    let texts = |texts: &[Box<str>]| -> Vec<Text> { texts.iter().map(|t| text(t)).collect() };
    let names = &spec.names;
    let mut verbs = Verbs::ALL;
    if spec.terminating {
        for verb in [Verb::Create, Verb::Update, Verb::Patch] {
            verbs = verbs.without(verb);
        }
    }
    Kind {
        group: text(&spec.group),
        kind: text(&names.kind),
        list_kind: text(&names.list_kind),
        plural: text(&names.plural),
        singular: text(&names.singular),
        short_names: texts(&names.short_names),
        categories: texts(&names.categories),
        namespaced: spec.namespaced,
        versions: vec![text(&version.name)],
        storage_group: text(&spec.group),
        storage_version: text(&stored.name),
        hash_version: None,
        verbs,
        subresources: subresources(version),
        storage_prefix: Some(text(prefix)),
        generation: true,
        selectable_fields: version.selectable_fields.clone(),
        field_selector_errors: FieldSelectorErrors::NotSupported,
        definition: Some(text(state)),
        gate: None,
    }
}

fn subresources(version: &Version) -> Vec<Subresource> {
    let verbs = Verbs::GET_PATCH_UPDATE;
    let status = version.has_status.then(|| Subresource {
        name: "status".into(),
        verbs,
        group: None,
        version: None,
        kind: Text::Owned(version.kind.to_string()),
    });
    let scale = version.scale.as_ref().map(|_| Subresource {
        name: "scale".into(),
        verbs,
        group: Some("autoscaling".into()),
        version: Some("v1".into()),
        kind: "Scale".into(),
    });
    status.into_iter().chain(scale).collect()
}
