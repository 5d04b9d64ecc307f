//! From a definition to the resources that it defines.

use std::sync::Arc;

use api_machinery::{
    FieldSelectorErrors, Kind, ObjectExt, STORAGE_ROOT, Subresource, Text, Verb, Verbs,
};
use serde_json::Value;
use structural::{Definition, Version, condition};

use super::{Standing, View};
use crate::cache::{CachedObject, Caches, KindCache};
use crate::conversion::{Conversion, Converter, CustomVersions};
use crate::resource::Resource;
use crate::scope::Scope;
use crate::strategy;
use crate::types::Types;
use crate::webhook::WebhookServers;

/// A definition with what was made of it.
#[derive(Clone)]
pub(crate) struct Defined {
    pub object: Arc<CachedObject>,
    pub definition: Arc<Definition>,
    pub standing: Arc<Standing>,
    pub cache: Arc<KindCache>,
    /// Its objects would lie among those of a built-in kind: nothing is served.
    pub is_reserved: bool,
    /// The versions that are served, the preferred one first; none before its names are accepted.
    pub served: Vec<Arc<Resource>>,
    /// The stored version, which clients may not see.
    pub stored: Option<Arc<Resource>>,
}

impl Defined {
    pub fn new(
        object: Arc<CachedObject>,
        value: &Value,
        caches: &Caches,
        webhooks: &WebhookServers,
    ) -> Self {
        let definition = Arc::new(Definition::with_text(value, object.json.clone()));
        let name = object.name();
        let standing = Standing::new(name, object.revision, definition.terminating);
        let prefix = prefix(&definition);
        let place = format!("{prefix}/");
        let is_reserved = caches.is_reserved(&place);
        let cache = match is_reserved {
            true => Arc::new(KindCache::new(place, None, Arc::default(), 0)),
            false => caches.at_prefix(&place),
        };
        let mut defined = Self {
            cache,
            is_reserved,
            standing: Arc::new(standing),
            served: Vec::new(),
            stored: None,
            object,
            definition,
        };
        let stored = defined.definition.storage_version().cloned();
        let Some(stored) = stored.filter(|_| !is_reserved) else {
            return defined;
        };
        let state = format!("{} {}", value.uid(), value.generation());
        let converter = match &defined.definition.conversion {
            structural::Conversion::None => None,
            structural::Conversion::Webhook(webhook) => {
                Some(Arc::new(Converter::new(webhook.clone(), webhooks)))
            }
        };
        let all = Arc::new(CustomVersions {
            definition: defined.definition.clone(),
            converter: converter.clone(),
        });
        let resource = |version: &Arc<Version>| {
            let kind = kind(&defined.definition, version, &stored, &state, &prefix);
            defined.resource(kind, version, &stored, &all)
        };
        let is_plain = converter.is_none() || defined.holds_only(&stored, value);
        let served = |version: &Arc<Version>| {
            let resource = resource(version);
            Arc::new(match &converter {
                Some(converter) if !is_plain || version.name != stored.name => {
                    let (version, stored) = (version.clone(), stored.clone());
                    let view = View::new(defined.cache.clone(), version, stored, converter.clone());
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
        let versions = defined.definition.versions.iter().filter(|v| v.served);
        let served = match defined.definition.established {
            true => versions.map(served).collect(),
            false => Vec::new(),
        };
        let stored = Arc::new(resource(&stored));
        defined.served = served;
        defined.stored = Some(stored);
        defined
    }

    /// Whether all objects are stored in this version. `status.storedVersions` may have been cut before that was so.
    fn holds_only(&self, stored: &Version, definition: &Value) -> bool {
        let is_in_version = |object: &Arc<CachedObject>| {
            object.field("apiVersion").as_deref() == Some(&stored.api_version)
        };
        definition.list(&["status", "storedVersions"]).len() <= 1
            && self
                .cache
                .all(&Scope::everything())
                .iter()
                .all(is_in_version)
    }

    fn resource(
        &self,
        kind: Kind,
        version: &Arc<Version>,
        stored: &Arc<Version>,
        all: &Arc<CustomVersions>,
    ) -> Resource {
        let conversion = (version.name != stored.name).then(|| Conversion::Custom {
            served: version.clone(),
            stored: stored.clone(),
        });
        Resource {
            kind: Arc::new(kind),
            version: version.name.to_string(),
            api_version: version.api_version.to_string(),
            conversion,
            cache: Some(self.cache.clone()),
            view: None,
            stored_type: None,
            strategy: &strategy::CUSTOM,
            types: Types::Custom(version.clone()),
            definition: Some(self.standing.clone()),
            versions: Some(all.clone()),
        }
    }

    /// Whether another state of the definition leads to the same resources.
    pub fn is_same(&self, value: &Value, object: &CachedObject) -> bool {
        let same = |path| part(&self.object, path) == part(object, path);
        let is = |name| condition(value, name) == Some(true);
        let definition = &self.definition;
        *definition.uid == *value.uid()
            && definition.names_accepted == condition(value, "NamesAccepted")
            && definition.established == is("Established")
            && definition.terminating == (is("Terminating") || value.is_being_deleted())
            && same(&["spec"])
            && same(&["status", "acceptedNames"])
            && same(&["status", "storedVersions"])
    }

    /// Another state of the definition counts now.
    pub fn end(&self) {
        self.standing.end();
        self.cache.end_watches();
        let views = self
            .served
            .iter()
            .filter_map(|resource| resource.view.as_ref());
        views.for_each(|view| view.end());
    }
}

/// The bytes of an object within an object.
fn part<'o>(object: &'o CachedObject, path: &[&str]) -> Option<&'o [u8]> {
    let whole: &[u8] = &object.json;
    path.iter().try_fold(whole, |within, name| {
        api_machinery::scan::sub_object(within, name)
    })
}

fn prefix(definition: &Definition) -> String {
    let plural = definition.name.split('.').next().unwrap_or_default();
    format!("{STORAGE_ROOT}/{}/{plural}", definition.group)
}

fn kind(
    definition: &Definition,
    version: &Version,
    stored: &Version,
    state: &str,
    prefix: &str,
) -> Kind {
    let text = |text: &str| Text::Owned(text.to_owned());
    let texts = |texts: &[Box<str>]| -> Vec<Text> { texts.iter().map(|t| text(t)).collect() };
    let names = &definition.names;
    let mut verbs = Verbs::ALL;
    if definition.terminating {
        for verb in [Verb::Create, Verb::Update, Verb::Patch] {
            verbs = verbs.without(verb);
        }
    }
    Kind {
        group: text(&definition.group),
        kind: text(&names.kind),
        list_kind: text(&names.list_kind),
        plural: text(&names.plural),
        singular: text(&names.singular),
        short_names: texts(&names.short_names),
        categories: texts(&names.categories),
        namespaced: definition.namespaced,
        versions: vec![text(&version.name)],
        storage_group: text(&definition.group),
        storage_version: text(&stored.name),
        hash_version: None,
        verbs,
        subresources: subresources(version),
        storage_prefix: Some(text(prefix)),
        generation: true,
        selectable_fields: version.selectable_fields.clone(),
        field_selector_errors: FieldSelectorErrors::NotSupported,
        definition: Some(text(state)),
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
