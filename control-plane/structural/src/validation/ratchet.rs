//! The rules that an update of a CRD need not satisfy, because the old CRD did not satisfy them either.

use api_machinery::{FieldErrors, FieldPath, ObjectExt, same_option};
use features::Features;
use serde_json::Value;

use super::spec::{Spec, has_all_schemas};
use super::{conversion, defaults, schema, structural};
use crate::crd::has_condition;
use crate::props::Props;

/// The maximum number of selectable fields per version.
pub(super) const MAX_SELECTABLE: usize = 8;

/// The options that relax the validation of a CRD.
#[derive(Debug)]
pub(super) struct Options {
    pub require_schema: bool,
    pub require_valid_types: bool,
    pub require_pruned_defaults: bool,
    pub require_atomic_sets: bool,
    pub require_sound_keys: bool,
    pub require_known_review: bool,
    /// Whether the `caBundle` of the CRD's conversion webhook may be malformed.
    pub allow_invalid_authorities: bool,
    /// The names of the CRD's versions whose schema the update leaves unchanged.
    pub unchanged: Vec<String>,
    /// The names of the CRD versions that already exceed the limit on selectable fields and may continue to. An empty name stands for the
    /// selectable fields that all versions share.
    pub many_selectable: Vec<String>,
    pub features: Features,
}

fn reports_errors(check: impl FnOnce(&mut FieldErrors)) -> bool {
    let mut errors = FieldErrors::new();
    check(&mut errors);
    !errors.is_empty()
}

impl Options {
    pub(super) fn create(features: Features) -> Options {
        Options {
            require_schema: true,
            require_valid_types: true,
            require_pruned_defaults: true,
            require_atomic_sets: true,
            require_sound_keys: true,
            require_known_review: true,
            allow_invalid_authorities: true,
            unchanged: Vec::new(),
            many_selectable: Vec::new(),
            features,
        }
    }

    pub(super) fn update(object: &Value, old: &Value, features: Features) -> Options {
        let path = FieldPath::root("");
        let before = Spec::new(old);
        let mut options = Options::create(features);
        options.require_schema = has_all_schemas(old);
        for old in before.schemas() {
            old.any(&mut |one| {
                options.require_valid_types &= one.type_name().is_empty() || schema::is_type(one.type_name());
                options.require_atomic_sets &= !reports_errors(|errors| schema::check_set_items(one, &path, errors));
                options.require_sound_keys &= !reports_errors(|errors| schema::check_key_fields(one, &path, errors));
                false
            });
            let structural = !reports_errors(|errors| structural::validate(old, &path, errors));
            options.require_pruned_defaults &= !(structural && defaults::has_unpruned(old, features));
        }
        let reviews = old.list(&["spec", "conversion", "webhook", "conversionReviewVersions"]);
        let known = |review: &Value| conversion::REVIEWS.iter().any(|known| review == known);
        options.require_known_review = reviews.is_empty() || reviews.iter().any(known);
        let authorities = old.text(&["spec", "conversion", "webhook", "clientConfig", "caBundle"]);
        options.allow_invalid_authorities =
            !has_condition(old, "Established") || conversion::authorities_problem(authorities).is_some();
        options.compare_versions(object, old);
        options
    }

    fn compare_versions(&mut self, object: &Value, old: &Value) {
        let (new, before) = (Spec::new(object), Spec::new(old));
        let selectable = before.top.selectable();
        if selectable.len() > MAX_SELECTABLE && new.top.selectable() == selectable {
            self.many_selectable.push(String::new());
        }
        for version in object.list(&["spec", "versions"]) {
            let name = version.text(&["name"]);
            let versions = old.list(&["spec", "versions"]);
            let Some(old) = versions.iter().find(|old| old.text(&["name"]) == name) else {
                continue;
            };
            if same_option(version.get("schema"), old.get("schema")) {
                self.unchanged.push(name.to_owned());
            }
            let selectable = Props(old).list("selectableFields");
            if selectable.len() > MAX_SELECTABLE && Props(version).list("selectableFields") == selectable {
                self.many_selectable.push(name.to_owned());
            }
        }
    }
}
