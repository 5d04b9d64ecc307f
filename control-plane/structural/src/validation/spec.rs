//! Validates the `spec` of a CRD: the fields that all versions share, and those of each version.

use std::collections::HashSet;

use api_machinery::{
    FieldError, FieldErrors, FieldPath, ObjectExt, dns_1035_label_errors, dns_subdomain_errors, same_option,
};
use serde_json::Value;

use super::names::{check_label, validate_names};
use super::ratchet::Options;
use super::version::{VersionSpec, validate_columns, validate_selectable, validate_subresources};
use super::{conversion, internal_form, schema};
use crate::props::Props;

/// The fields of a CRD version that upstream moves to the top level of the spec when they are the same in all versions.
const SHARED: [&str; 4] = ["schema", "subresources", "additionalPrinterColumns", "selectableFields"];

/// A CRD's `spec` in the form in which upstream validates it, with the fields that all versions share moved to the top.
pub(super) struct Spec<'v> {
    spec: Props<'v>,
    pub(super) top: VersionSpec<'v>,
    pub(super) versions: Vec<VersionSpec<'v>>,
}

impl<'v> Spec<'v> {
    pub(super) fn new(object: &'v Value) -> Spec<'v> {
        let spec = Props(object.get("spec").unwrap_or(&Value::Null));
        let mut versions: Vec<VersionSpec<'v>> = spec
            .list("versions")
            .iter()
            .map(|version| VersionSpec { own: Props(version), shared: SHARED.map(|field| Props(version).get(field)) })
            .collect();
        let mut top = VersionSpec { own: spec, shared: [None; 4] };
        for index in 0..SHARED.len() {
            let first = versions.first().and_then(|version| version.shared[index]);
            if versions.iter().all(|version| same_option(version.shared[index], first)) {
                top.shared[index] = first;
                versions.iter_mut().for_each(|version| version.shared[index] = None);
            }
        }
        Spec { spec, top, versions }
    }

    /// Returns the schemas of all versions. A schema that they share is returned once.
    pub(super) fn schemas(&self) -> impl Iterator<Item = Props<'v>> + use<'_, 'v> {
        let all = std::iter::once(&self.top).chain(&self.versions);
        all.filter_map(VersionSpec::schema)
    }

    /// Returns whether `version` has the `status` subresource enabled.
    fn has_status(&self, version: &VersionSpec<'_>) -> bool {
        let any = self.versions.iter().any(|version| version.subresources().is_some());
        let subresources = if any { version.subresources() } else { self.top.subresources() };
        subresources.is_some_and(|all| all.get("status").is_some())
    }

    pub(super) fn validate(&self, options: &Options, errors: &mut FieldErrors) {
        let path = FieldPath::root("spec");
        self.validate_group(&path, errors);
        match self.spec.text("scope") {
            "" => errors.push(FieldError::required(&path.child("scope"), "")),
            "Cluster" | "Namespaced" => {}
            other => {
                let known = ["Cluster", "Namespaced"];
                errors.push(FieldError::not_supported(&path.child("scope"), other, &known));
            }
        }
        self.validate_schemas_exist(options, &path, errors);
        let location = path.child("versions");
        for (index, version) in self.versions.iter().enumerate() {
            let location = location.index(index);
            let name = version.own.text("name");
            let wrong = dns_1035_label_errors(name);
            if !wrong.is_empty() {
                errors.push(FieldError::invalid(&location.child("name"), name, wrong.join(",")));
            }
            version.validate(self.has_status(version), options, &location, errors);
        }
        self.validate_version_list(&location, errors);
        self.validate_top(options, &path, errors);
        if let Some(given) = self.spec.schema("conversion") {
            conversion::validate(given, options, &path.child("conversion"), errors);
        }
    }

    fn validate_group(&self, path: &FieldPath<'_>, errors: &mut FieldErrors) {
        let (path, group) = (path.child("group"), self.spec.text("group"));
        let wrong = dns_subdomain_errors(group);
        if group.is_empty() {
            errors.push(FieldError::required(&path, ""));
        } else if !wrong.is_empty() {
            errors.push(FieldError::invalid(&path, group, wrong.join(",")));
        } else if !group.contains('.') {
            let detail = "should be a domain with at least one dot";
            errors.push(FieldError::invalid(&path, group, detail));
        }
    }

    fn validate_schemas_exist(&self, options: &Options, path: &FieldPath<'_>, errors: &mut FieldErrors) {
        if self.top.schema().is_some() {
            return;
        }
        let versions = path.child("versions");
        for (index, version) in self.versions.iter().enumerate() {
            let location = versions.index(index);
            let location = location.child("schema.openAPIV3Schema");
            if version.schema().is_some() {
            } else if options.require_schema {
                errors.push(FieldError::required(&location, ""));
            } else if version.own.flag("served") {
                let detail = "because otherwise all fields are pruned";
                errors.push(FieldError::required(&location, detail));
            }
        }
    }

    fn validate_version_list(&self, path: &FieldPath<'_>, errors: &mut FieldErrors) {
        let mut names = HashSet::new();
        let mut versions = self.versions.iter();
        let unique = versions.all(|version| names.insert(version.own.text("name")));
        let stored = self.versions.iter().filter(|version| version.own.flag("storage")).count();
        for (right, detail) in [
            (unique, "must contain unique version names"),
            (stored == 1, "must have exactly one version marked as storage version"),
        ] {
            if !right {
                let shown = if self.versions.is_empty() {
                    // None at all, or a list without any.
                    self.spec.get("versions").cloned().unwrap_or_default()
                } else {
                    internal_form::versions(&self.versions)
                };
                errors.push(FieldError::invalid(path, shown, detail));
            }
        }
    }

    /// Validates a CRD's `spec.names`, and the fields of its spec that all versions share.
    fn validate_top(&self, options: &Options, path: &FieldPath<'_>, errors: &mut FieldErrors) {
        if let Some(first) = self.versions.first() {
            check_label(&path.child("version"), first.own.text("name"), errors);
        }
        let names = Props(self.spec.get("names").unwrap_or(&Value::Null));
        let names_path = path.child("names");
        for field in ["plural", "singular", "kind", "listKind"] {
            if names.text(field).is_empty() {
                errors.push(FieldError::required(&names_path.child(field), ""));
            }
        }
        validate_names(names, &names_path, errors);
        let mut all = std::iter::once(&self.top).chain(&self.versions);
        let any_status = all.any(|version| version.subresources().is_some_and(|all| all.get("status").is_some()));
        if let Some(schema) = self.top.schema() {
            let unchanged = self
                .versions
                .first()
                .is_some_and(|version| options.unchanged.iter().any(|name| name == version.own.text("name")));
            schema::validate(schema, any_status, options, unchanged, &path.child("validation"), errors);
        }
        validate_subresources(self.top.subresources(), &path.child("subresources"), errors);
        validate_columns(self.top.columns(), &path.child("additionalPrinterColumns"), errors);
        let selectable = self.top.selectable();
        let location = path.child("selectableFields");
        match (selectable, self.top.schema()) {
            ([], _) => {}
            (_, None) => {
                let detail = "may only be set when validations.schema is included";
                errors.push(FieldError::invalid(&location, "", detail));
            }
            (_, Some(schema)) => validate_selectable(selectable, schema, options, "", &location, errors),
        }
    }
}

/// Whether a CRD has a schema in every version.
pub(super) fn has_all_schemas(object: &Value) -> bool {
    let versions = object.list(&["spec", "versions"]);
    versions.iter().all(|version| version.field(&["schema", "openAPIV3Schema"]).is_some())
}
