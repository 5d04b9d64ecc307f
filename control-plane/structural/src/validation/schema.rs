//! Validates the schema of a CRD keyword by keyword: which keywords may be set, and which must agree.

mod lists;

use api_machinery::{FieldError, FieldErrors, FieldPath};
use serde_json::Value;

use super::ratchet::Options;
use super::{defaults, expressions, internal_form, structural};
use crate::field_path;
use crate::props::{Additional, Props};
use crate::schema::Schema;

pub(super) use lists::{check_key_fields, check_set_items};

const TYPES: [&str; 6] = ["array", "boolean", "integer", "number", "object", "string"];

pub(super) fn is_type(name: &str) -> bool {
    TYPES.contains(&name)
}

fn is_meta(name: &str) -> bool {
    matches!(name, "metadata" | "kind" | "apiVersion")
}

/// Validates the whole schema of one CRD version. `path` is the field path of the object that contains `openAPIV3Schema`.
pub(super) fn validate(
    schema: Props<'_>,
    has_status: bool,
    options: &Options,
    unchanged: bool,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let path = path.child("openAPIV3Schema");
    if has_status {
        validate_root_fields(schema, &path, errors);
    }
    if schema.flag("nullable") {
        let detail = "nullable cannot be true at the root";
        errors.push(FieldError::forbidden(&path.child("nullable"), detail));
    }
    let mut found = FieldErrors::new();
    let unsupported = structural::unsupported(schema);
    if unsupported.is_none() {
        structural::validate(schema, &path, &mut found);
        if found.is_empty() {
            defaults::validate(schema, &path, options, &mut found);
        }
    }
    let mut walk = Walk { options, errors: &mut found };
    walk.schema(schema, &path, Context::default(), true);
    if let Some(problem) = unsupported.filter(|_| found.is_empty()) {
        found.push(FieldError::invalid(&path, "", problem));
    }
    if found.is_empty() && schema.any(&mut |schema| !schema.rules().is_empty()) {
        let compiled = Schema::new(schema);
        expressions::validate(schema, compiled.node(), &path, unchanged, options.features, &mut found);
    }
    errors.extend(found.iter().cloned());
}

/// Checks that the root of the schema uses only the keywords that are allowed when the `status` subresource is enabled. Status updates are
/// validated against the `status` part of the schema alone, so no keyword at the root may constrain the status.
fn validate_root_fields(schema: Props<'_>, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    const ALLOWED: &str = "Description Type Format Title Maximum ExclusiveMaximum Minimum ExclusiveMinimum MaxLength MinLength \
                           Pattern MaxItems MinItems UniqueItems MultipleOf Required Items Properties ExternalDocs Example \
                           XPreserveUnknownFields XValidations";
    for field in internal_form::set_fields(schema) {
        if field == "Type" && schema.type_name() != "object" {
            let detail = r#"only "object" is allowed as the type at the root of the schema if the status subresource is enabled"#;
            errors.push(FieldError::invalid(&path.child("type"), schema.type_name(), detail));
            return;
        }
        if !ALLOWED.split(' ').any(|allowed| allowed == field) {
            let detail = format!(
                "only [{ALLOWED}] fields are allowed at the root of the schema if the status subresource is enabled"
            );
            errors.push(FieldError::invalid(path, internal_form::schema(schema), detail));
            return;
        }
    }
}

/// The restrictions on a subschema that follow from where it is nested in a CRD's schema, such as that it may have no default.
#[derive(Clone, Copy, Default)]
struct Context<'p> {
    /// The reason why this part of a CRD's schema may not have a `default`, or `None` if it may.
    no_default: Option<&'p str>,
    /// Whether the schema is inside the `metadata`, `kind` or `apiVersion` of a resource.
    inside_meta: bool,
}

struct Walk<'a> {
    options: &'a Options,
    errors: &'a mut FieldErrors,
}

impl Walk<'_> {
    fn schema(&mut self, schema: Props<'_>, path: &FieldPath<'_>, standard: Context<'_>, root: bool) {
        if self.errors.is_full() {
            return;
        }
        self.standard(schema, path, standard);
        if schema.flag("uniqueItems") {
            let detail = "uniqueItems cannot be set to true since the runtime complexity becomes quadratic";
            self.forbid(path, "uniqueItems", detail);
        }
        self.children(schema, path, standard, root);
        if schema.get("x-kubernetes-preserve-unknown-fields") == Some(&Value::Bool(false)) {
            let location = path.child("x-kubernetes-preserve-unknown-fields");
            self.errors.push(FieldError::invalid(&location, false, "must be true or undefined"));
        }
        lists::validate(schema, path, self.options, self.errors);
        for (index, rule) in schema.rules().iter().enumerate() {
            let rules = path.child("x-kubernetes-validations");
            validate_rule(Props(rule), schema, &rules.index(index), self.errors);
        }
    }

    fn forbid(&mut self, path: &FieldPath<'_>, field: &str, detail: &str) {
        self.errors.push(FieldError::forbidden(&path.child(field), detail));
    }

    fn standard(&mut self, schema: Props<'_>, path: &FieldPath<'_>, standard: Context<'_>) {
        let type_name = schema.type_name();
        if self.options.require_valid_types && !type_name.is_empty() && !is_type(type_name) {
            self.errors.push(FieldError::not_supported(&path.child("type"), type_name, &TYPES));
        }
        if let (Some(reason), Some(_)) = (standard.no_default, schema.get("default")) {
            self.forbid(path, "default", &format!("must not be set {reason}"));
        }
        let filled = |name: &str| match schema.get(name) {
            None => false,
            Some(Value::Object(map)) => !map.is_empty() || name == "dependencies",
            Some(Value::String(text)) => !text.is_empty() || name == "$ref",
            Some(_) => true,
        };
        for name in ["id", "additionalItems", "patternProperties", "definitions", "dependencies", "$ref"] {
            if filled(name) {
                self.forbid(path, name, &format!("{name} is not supported"));
            }
        }
        if type_name == "null" {
            self.forbid(path, "type", "type cannot be set to null, use nullable as an alternative");
        }
        if !schema.list("items").is_empty() {
            self.forbid(path, "items", "items must be a schema object and not an array");
        }
        if standard.inside_meta && schema.flag("x-kubernetes-embedded-resource") {
            let detail = "must not be used inside of resource meta";
            self.forbid(path, "x-kubernetes-embedded-resource", detail);
        }
    }

    fn children(&mut self, schema: Props<'_>, path: &FieldPath<'_>, standard: Context<'_>, root: bool) {
        let location = path.child("additionalProperties");
        match schema.additional() {
            None | Some(Additional::Allowed(true)) => {}
            Some(_) if schema.has_properties() => {
                let detail = "additionalProperties and properties are mutual exclusive";
                self.errors.push(FieldError::forbidden(&location, detail));
            }
            Some(Additional::Allowed(false)) => {}
            Some(Additional::Schema(values)) => {
                let mut below = standard;
                if standard.inside_meta {
                    below.no_default = Some("inside additionalProperties applying to object metadata");
                }
                self.schema(values, &location, below, false);
            }
        }
        let properties = path.child("properties");
        for (name, property) in schema.properties() {
            let mut below = standard;
            let reason = format!("in top-level {name}");
            if is_meta(name) && (root || schema.flag("x-kubernetes-embedded-resource")) {
                below.inside_meta = true;
                if root {
                    below.no_default = Some(&reason);
                }
            }
            self.schema(property, &properties.key(name), below, false);
        }
        if let Some(not) = schema.schema("not") {
            self.schema(not, &path.child("not"), standard, false);
        }
        for field in ["allOf", "oneOf", "anyOf"] {
            for (index, branch) in schema.schemas(field).enumerate() {
                self.schema(branch, &path.child(field).index(index), standard, false);
            }
        }
        if let Some(items) = schema.schema("items") {
            self.schema(items, &path.child("items"), standard, false);
        }
    }
}

/// Validates a rule of `x-kubernetes-validations`, except for its expressions.
fn validate_rule(rule: Props<'_>, schema: Props<'_>, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    const REASONS: [&str; 4] =
        ["FieldValueDuplicate", "FieldValueForbidden", "FieldValueInvalid", "FieldValueRequired"];
    let broken = |text: &str| text.contains(['\n', '\r']);
    let (expression, message) = (rule.text("rule").trim(), rule.text("message"));
    let location = path.child("message");
    if expression.is_empty() {
        errors.push(FieldError::required(&path.child("rule"), "rule is not specified"));
    } else if !message.is_empty() && message.trim().is_empty() {
        errors.push(FieldError::invalid(&location, message, "must be non-empty if specified"));
    } else if broken(message.trim()) {
        errors.push(FieldError::invalid(&location, message, "must not contain line breaks"));
    } else if broken(expression) && message.is_empty() {
        let detail = "message must be specified if rule contains line breaks";
        errors.push(FieldError::required(&location, detail));
    }
    let message = rule.text("messageExpression");
    if !message.is_empty() && message.trim().is_empty() {
        let detail = "messageExpression must be non-empty if specified";
        errors.push(FieldError::required(&path.child("messageExpression"), detail));
    }
    if let Some(reason) = rule.get("reason").and_then(Value::as_str)
        && !REASONS.contains(&reason)
    {
        errors.push(FieldError::not_supported(&path.child("reason"), reason, &REASONS));
    }
    let (location, field) = (path.child("fieldPath"), rule.text("fieldPath"));
    let mut invalid = |detail: &str| errors.push(FieldError::invalid(&location, field, detail));
    if !field.is_empty() && field.trim().is_empty() {
        invalid("must be non-empty if specified");
    }
    if broken(field) {
        invalid("must not contain line breaks");
    }
    if !field.is_empty() && field_path::resolve(field, schema, true).is_err() {
        invalid("must be a valid path");
    }
}
