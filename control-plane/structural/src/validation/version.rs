//! Validates one version of a CRD: its deprecation, subresources, printer columns and selectable fields.

use api_machinery::{FieldError, FieldErrors, FieldPath};
use serde_json::Value;

use super::ratchet::{MAX_SELECTABLE, Options};
use super::schema;
use crate::field_path;
use crate::props::Props;

/// One version of a CRD, or the fields that all its versions share.
pub(super) struct VersionSpec<'v> {
    pub(super) own: Props<'v>,
    /// The values of `schema`, `subresources`, `additionalPrinterColumns` and `selectableFields`, which a CRD can have per version or once
    /// for all versions. A value is `None` if this `VersionSpec` does not set it.
    pub(super) shared: [Option<&'v Value>; 4],
}

fn items(value: Option<&Value>) -> &[Value] {
    value.and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

impl<'v> VersionSpec<'v> {
    pub(super) fn schema(&self) -> Option<Props<'v>> {
        Props(self.shared[0]?).schema("openAPIV3Schema")
    }

    pub(super) fn subresources(&self) -> Option<Props<'v>> {
        self.shared[1].map(Props)
    }

    pub(super) fn columns(&self) -> &'v [Value] {
        items(self.shared[2])
    }

    pub(super) fn selectable(&self) -> &'v [Value] {
        items(self.shared[3])
    }

    pub(super) fn validate(&self, has_status: bool, options: &Options, path: &FieldPath<'_>, errors: &mut FieldErrors) {
        let name = self.own.text("name");
        validate_deprecation(self.own, &path.child("deprecationWarning"), errors);
        if let Some(schema) = self.schema() {
            let unchanged = options.unchanged.iter().any(|known| known == name);
            schema::validate(schema, has_status, options, unchanged, &path.child("schema"), errors);
        }
        validate_subresources(self.subresources(), &path.child("subresources"), errors);
        validate_columns(self.columns(), &path.child("additionalPrinterColumns"), errors);
        let location = path.child("selectableFields");
        match (self.selectable(), self.schema()) {
            ([], _) => {}
            (_, None) => {
                let detail = "may only be set when `version.schema.openAPIV3Schema` is not included";
                errors.push(FieldError::invalid(&location, "", detail));
            }
            (fields, Some(schema)) => validate_selectable(fields, schema, options, name, &location, errors),
        }
    }
}

fn validate_deprecation(version: Props<'_>, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    const MAX_BYTES: usize = 256;
    let Some(text) = version.get("deprecationWarning").and_then(Value::as_str) else {
        return;
    };
    let mut wrong = |detail: String| errors.push(FieldError::invalid(path, text, detail));
    if !version.flag("deprecated") {
        return wrong("can only be set for deprecated versions".to_owned());
    }
    if text.len() > MAX_BYTES {
        wrong(format!("must be <= {MAX_BYTES} characters long"));
    }
    if text.is_empty() {
        wrong("must not be an empty string".to_owned());
    }
    let printable = |c: char| !c.is_control() && (c == ' ' || !c.is_whitespace());
    if let Some((index, _)) = text.char_indices().find(|(_, c)| !printable(*c)) {
        wrong(format!("must only contain printable UTF-8 characters; non-printable character found at index {index}"));
    }
}

/// Checks that a simple JSON path begins with a dot, and returns whether it does.
fn simple_path(text: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) -> bool {
    if text.starts_with('.') {
        return true;
    }
    let detail = "must be a simple json path starting with .";
    errors.push(FieldError::invalid(path, text, detail));
    false
}

pub(super) fn validate_subresources(subresources: Option<Props<'_>>, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let Some(scale) = subresources.and_then(|all| all.schema("scale")) else {
        return;
    };
    for (field, roots, required, detail) in [
        ("specReplicasPath", &[".spec."][..], true, "should be a json path under .spec"),
        ("statusReplicasPath", &[".status."], true, "should be a json path under .status"),
        ("labelSelectorPath", &[".spec.", ".status."], false, "should be a json path under either .spec or .status"),
    ] {
        let location = path.child("scale");
        let (location, text) = (location.child(field), scale.text(field));
        if text.is_empty() {
            if required {
                errors.push(FieldError::required(&location, ""));
            }
        } else if simple_path(text, &location, errors) && !roots.iter().any(|root| text.starts_with(root)) {
            errors.push(FieldError::invalid(&location, text, detail));
        }
    }
}

pub(super) fn validate_columns(columns: &[Value], path: &FieldPath<'_>, errors: &mut FieldErrors) {
    const TYPES: [&str; 5] = ["boolean", "date", "integer", "number", "string"];
    const FORMATS: [&str; 8] = ["byte", "date", "date-time", "double", "float", "int32", "int64", "password"];
    for (index, column) in columns.iter().map(Props).enumerate() {
        let path = path.index(index);
        if column.text("name").is_empty() {
            errors.push(FieldError::required(&path.child("name"), ""));
        }
        let one_of = format!("must be one of {}", TYPES.join(","));
        match column.type_name() {
            "" => errors.push(FieldError::required(&path.child("type"), one_of)),
            known if TYPES.contains(&known) => {}
            other => errors.push(FieldError::invalid(&path.child("type"), other, one_of)),
        }
        let format = column.text("format");
        if !format.is_empty() && !FORMATS.contains(&format) {
            let detail = format!("must be one of {}", FORMATS.join(","));
            errors.push(FieldError::invalid(&path.child("format"), format, detail));
        }
        let location = path.child("JSONPath");
        match column.text("jsonPath") {
            "" => errors.push(FieldError::required(&location, "")),
            text => {
                simple_path(text, &location, errors);
            }
        }
    }
}

pub(super) fn validate_selectable(
    fields: &[Value],
    schema: Props<'_>,
    options: &Options,
    version: &str,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let mut known = Vec::new();
    for (index, field) in fields.iter().enumerate() {
        let path = path.index(index);
        let (path, text) = (path.child("jsonPath"), Props(field).text("jsonPath"));
        if text.is_empty() {
            errors.push(FieldError::required(&path, ""));
            continue;
        }
        let (normal, found) = match field_path::resolve(text, schema, false) {
            Ok(found) => found,
            Err(problem) => {
                let detail = format!("is an invalid path: {problem}");
                errors.push(FieldError::invalid(&path, text, detail));
                continue;
            }
        };
        if normal == "metadata" || normal.starts_with("metadata.") {
            errors.push(FieldError::invalid(&path, text, "must not point to fields in metadata"));
        }
        if !matches!(found.type_name(), "string" | "boolean" | "integer") {
            let detail = "must point to a field of type string, boolean or integer. Enum string fields and strings with formats \
                          are allowed.";
            errors.push(FieldError::invalid(&path, text, detail));
        }
        if known.contains(&normal) {
            errors.push(FieldError::duplicate(&path, text));
        } else {
            known.push(normal);
        }
    }
    let allowed = options.many_selectable.iter().any(|name| name == version);
    if known.len() > MAX_SELECTABLE && !allowed {
        errors.push(FieldError::too_many(path, known.len(), MAX_SELECTABLE));
    }
}
