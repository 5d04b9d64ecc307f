//! Validation of admission policies and their bindings. Their expressions are compiled to find errors.
//!
//! Upstream: `pkg/apis/admissionregistration/validation`.

use std::collections::HashSet;

use api_machinery::{
    FieldError, FieldPath, ObjectExt, dns_1035_label_errors, dns_subdomain_errors, path_segment_errors,
    qualified_name_errors,
};
use features::Features;
use serde_json::{Map, Value};

use super::RestStrategy;
use super::checks::{Errors, invalid_each, label_selector, one_of, one_of_if_set};
use super::conditions;
use super::match_conditions::{match_conditions, reject};
use super::values::{each, fill, get_mut, set};
use super::webhook_rules::rule_with_operations;
use crate::expressions::{ExpressionCompiler, ReturnType};

const ANNOTATIONS_LIMIT: usize = 20;
/// The maximum number of variables in a policy. Compiling an expression takes longer with each variable that it may refer to.
const VARIABLES_LIMIT: usize = 1000;
/// The maximum size of an audit annotation's expression, in bytes.
const ANNOTATION_EXPRESSION_LIMIT: usize = 5 << 10;
const REASONS: [&str; 3] = ["Forbidden", "Invalid", "RequestEntityTooLarge"];
const MUTATING_OPERATIONS: [&str; 4] = ["*", "CONNECT", "CREATE", "UPDATE"];
const ACTIONS: [&str; 3] = ["Audit", "Deny", "Warn"];

/// The REST strategy of validating and mutating admission policies.
pub(super) struct Policy {
    pub mutating: bool,
    pub features: Features,
}

/// The REST strategy of the bindings of validating and mutating admission policies.
pub(super) struct PolicyBinding {
    pub mutating: bool,
}

impl RestStrategy for Policy {
    fn default(&self, object: &mut Value) {
        if let Some(spec) = get_mut(object, &["spec"]) {
            fill(spec, "failurePolicy", "Fail");
            if let Some(matches) = get_mut(spec, &["matchConstraints"]) {
                default_match_resources(matches);
            }
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        if !self.mutating {
            set(object, "status", Map::new());
        }
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        self.validate(object, true, errors);
    }

    fn validate_update(&self, object: &Value, old: &Value, errors: &mut Errors) {
        // What was right once is so still, as long as nothing changes that it depends on.
        let changed = |field: &str| object["spec"][field] != old["spec"][field];
        let conditions = changed("matchConditions") || changed("paramKind");
        self.validate(object, conditions, errors);
    }

    fn validate_status_update(&self, object: &Value, _old: &Value, errors: &mut Errors) {
        let path = FieldPath::root("status.conditions");
        conditions::check(object.list(&["status", "conditions"]), &path, errors);
    }
}

impl Policy {
    fn validate(&self, object: &Value, conditions: bool, errors: &mut Errors) {
        let spec = &object["spec"];
        let path = FieldPath::root("spec");
        one_of_if_set(spec, "failurePolicy", &["Fail", "Ignore"], &path, errors);
        let params = spec.field(&["paramKind"]);
        if let Some(kind) = params {
            param_kind(kind, &path.child("paramKind"), errors);
        }
        let constraints = path.child("matchConstraints");
        match spec.field(&["matchConstraints"]) {
            None => errors.push(FieldError::required(&constraints, "")),
            Some(resources) => {
                match_resources(resources, &constraints, errors);
                if resources.list(&["resourceRules"]).is_empty() {
                    errors.push(FieldError::required(&constraints.child("resourceRules"), ""));
                }
                if self.mutating {
                    mutating_operations(resources, &constraints, errors);
                }
            }
        }
        let mut expressions =
            ExpressionCompiler { params: params.is_some(), authorizer: true, variables: None, features: self.features };
        if conditions {
            let conditions = spec.list(&["matchConditions"]);
            let path = path.child("matchConditions");
            match_conditions(conditions, &expressions, &path, errors);
        }
        let variables = path.child("variables");
        let count = spec.list(&["variables"]).len();
        if count > VARIABLES_LIMIT {
            errors.push(FieldError::too_many(&variables, count, VARIABLES_LIMIT));
            return;
        }
        // A mutating policy always has `variables`, if only without fields.
        if self.mutating || !spec.list(&["variables"]).is_empty() {
            expressions.variables = Some(Vec::new());
        }
        for (i, variable) in spec.list(&["variables"]).iter().enumerate() {
            self::variable(variable, &mut expressions, &variables.index(i), errors);
        }
        if self.mutating {
            mutations(spec, &expressions, &path, errors)
        } else {
            validations(object, &expressions, &path, errors)
        }
    }
}

impl RestStrategy for PolicyBinding {
    fn default(&self, object: &mut Value) {
        if let Some(matches) = get_mut(object, &["spec", "matchResources"]) {
            default_match_resources(matches);
        }
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        let spec = &object["spec"];
        let path = FieldPath::root("spec");
        let name = spec.text(&["policyName"]);
        match name {
            "" => errors.push(FieldError::required(&path.child("policyName"), "")),
            name => {
                let messages = dns_subdomain_errors(name);
                invalid_each(&path.child("policyName"), name, messages, errors);
            }
        }
        if let Some(reference) = spec.field(&["paramRef"]) {
            param_reference(reference, &path.child("paramRef"), errors);
        }
        if let Some(resources) = spec.field(&["matchResources"]) {
            let path = path.child("matchResources");
            match_resources(resources, &path, errors);
            if self.mutating {
                mutating_operations(resources, &path, errors);
            }
        }
        if !self.mutating {
            actions(spec.list(&["validationActions"]), &path.child("validationActions"), errors);
        }
    }
}

fn default_match_resources(matches: &mut Value) {
    fill(matches, "matchPolicy", "Equivalent");
    fill(matches, "namespaceSelector", Map::new());
    fill(matches, "objectSelector", Map::new());
    for field in ["resourceRules", "excludeResourceRules"] {
        each(matches, field).for_each(|rule| fill(rule, "scope", "*"));
    }
}

fn param_kind(kind: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let api_version = kind.text(&["apiVersion"]);
    let version_path = path.child("apiVersion");
    let mut invalid = |value: &str, why: String| {
        errors.push(FieldError::invalid(&version_path, value, why));
    };
    match api_version.split('/').collect::<Vec<_>>()[..] {
        [""] => errors.push(FieldError::required(&version_path, "")),
        [version] | ["", version] => version_name(version, api_version, &mut invalid),
        [group, version] => {
            let messages = dns_subdomain_errors(group);
            if !messages.is_empty() {
                invalid(group, messages.join(","));
            }
            version_name(version, api_version, &mut invalid);
        }
        _ => invalid(api_version, format!("unexpected GroupVersion string: {api_version}")),
    }
    let name = kind.text(&["kind"]);
    let messages = dns_1035_label_errors(&name.to_lowercase());
    if name.is_empty() {
        errors.push(FieldError::required(&path.child("kind"), ""));
    } else if !messages.is_empty() {
        let messages = messages.join(",");
        let why = format!("may have mixed case, but should otherwise match: {messages}");
        errors.push(FieldError::invalid(&path.child("kind"), name, why));
    }
}

fn version_name(version: &str, api_version: &str, invalid: &mut impl FnMut(&str, String)) {
    if version.is_empty() {
        return invalid(api_version, "version must be specified".to_owned());
    }
    let messages = dns_1035_label_errors(version);
    if !messages.is_empty() {
        invalid(version, messages.join(","));
    }
}

fn match_resources(resources: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    one_of_if_set(resources, "matchPolicy", &["Equivalent", "Exact"], path, errors);
    for field in ["namespaceSelector", "objectSelector"] {
        if let Some(selector) = resources.field(&[field]) {
            label_selector(selector, &path.child(field), errors);
        }
    }
    for field in ["resourceRules", "excludeResourceRules"] {
        let rules = path.child(field);
        for (i, rule) in resources.list(&[field]).iter().enumerate() {
            let path = rules.index(i);
            resource_names(rule.list(&["resourceNames"]), &path.child("resourceNames"), errors);
            rule_with_operations(rule, &path, errors);
        }
    }
}

fn resource_names(names: &[Value], path: &FieldPath<'_>, errors: &mut Errors) {
    let mut seen = HashSet::new();
    for (i, name) in names.iter().filter_map(Value::as_str).enumerate() {
        invalid_each(&path.index(i), name, path_segment_errors(name), errors);
        if !seen.insert(name) {
            errors.push(FieldError::duplicate(&path.index(i), name));
        }
    }
}

fn mutating_operations(resources: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let rules = path.child("resourceRules");
    let path = rules.child("operations");
    for rule in resources.list(&["resourceRules"]) {
        for operation in rule.list(&["operations"]).iter().filter_map(Value::as_str) {
            if !MUTATING_OPERATIONS.contains(&operation) {
                let error = FieldError::not_supported(&path, operation, &MUTATING_OPERATIONS);
                errors.push(error);
            }
        }
    }
}

fn variable(variable: &Value, expressions: &mut ExpressionCompiler, path: &FieldPath<'_>, errors: &mut Errors) {
    let name = variable.text(&["name"]);
    if name.trim().is_empty() {
        errors.push(FieldError::required(&path.child("name"), "name is not specified"));
    } else if !is_identifier(name) {
        let why = "must be a valid CEL identifier";
        errors.push(FieldError::invalid(&path.child("name"), name, why));
    }
    let text = variable.text(&["expression"]);
    let path = path.child("expression");
    match text.trim() {
        "" => errors.push(FieldError::required(&path, "expression is not specified")),
        _ => reject(expressions.compile_variable(name, text), text, &path, errors),
    }
}

fn is_identifier(name: &str) -> bool {
    let plain = |c: char| c.is_ascii_alphanumeric() || c == '_';
    name.chars().all(plain) && cel::escape(name).is_some_and(|spelled| spelled == name || name.contains("__"))
}

fn validations(object: &Value, expressions: &ExpressionCompiler, path: &FieldPath<'_>, errors: &mut Errors) {
    let spec = &object["spec"];
    let (tests, annotations) = (spec.list(&["validations"]), spec.list(&["auditAnnotations"]));
    if tests.is_empty() && annotations.is_empty() {
        let why = "validations or auditAnnotations must contain at least one item";
        for field in ["validations", "auditAnnotations"] {
            errors.push(FieldError::required(&path.child(field), why));
        }
    }
    let for_messages = ExpressionCompiler { authorizer: false, ..expressions.clone() };
    let all = path.child("validations");
    for (i, validation) in tests.iter().enumerate() {
        self::validation(validation, expressions, &for_messages, &all.index(i), errors);
    }
    let all = path.child("auditAnnotations");
    if annotations.len() > ANNOTATIONS_LIMIT {
        let why = format!("must not have more than {ANNOTATIONS_LIMIT} auditAnnotations");
        errors.push(FieldError::invalid(&all, annotations, why));
    }
    let mut keys = HashSet::new();
    for (i, annotation) in annotations.iter().enumerate() {
        let path = all.index(i);
        audit_annotation(object.name(), annotation, expressions, &path, errors);
        let key = annotation.text(&["key"]);
        if !keys.insert(key) {
            errors.push(FieldError::duplicate(&path.child("key"), key));
        }
    }
}

fn validation(
    validation: &Value,
    expressions: &ExpressionCompiler,
    for_messages: &ExpressionCompiler,
    path: &FieldPath<'_>,
    errors: &mut Errors,
) {
    let text = validation.text(&["expression"]);
    let location = path.child("expression");
    match text.trim() {
        "" => errors.push(FieldError::required(&location, "expression is not specified")),
        _ => reject(expressions.compile(text, ReturnType::Bool), text, &location, errors),
    }
    const EMPTY: &str = "must be non-empty if specified";
    let text = validation.text(&["messageExpression"]);
    let location = path.child("messageExpression");
    if !text.is_empty() && text.trim().is_empty() {
        errors.push(FieldError::invalid(&location, text, EMPTY));
    } else if !text.is_empty() {
        reject(for_messages.compile(text, ReturnType::Text), text, &location, errors);
    }
    let text = validation.text(&["message"]);
    let location = path.child("message");
    if !text.is_empty() && text.trim().is_empty() {
        errors.push(FieldError::invalid(&location, text, EMPTY));
    } else if text.trim().contains(['\n', '\r']) {
        errors.push(FieldError::invalid(&location, text, "must not contain line breaks"));
    }
    one_of_if_set(validation, "reason", &REASONS, path, errors);
}

fn audit_annotation(
    policy: &str,
    annotation: &Value,
    expressions: &ExpressionCompiler,
    path: &FieldPath<'_>,
    errors: &mut Errors,
) {
    let key = annotation.text(&["key"]);
    let location = path.child("key");
    if policy.is_empty() {
        let why = "requires metadata.name be non-empty";
        errors.push(FieldError::invalid(&location, key, why));
    } else {
        let full = format!("{policy}/{key}");
        invalid_each(&location, &full, qualified_name_errors(&full), errors);
    }
    let text = annotation.text(&["valueExpression"]);
    let location = path.child("valueExpression");
    match text.trim() {
        "" => errors.push(FieldError::required(&location, "valueExpression is not specified")),
        long if long.len() > ANNOTATION_EXPRESSION_LIMIT => {
            let why = format!("must not exceed {ANNOTATION_EXPRESSION_LIMIT} bytes in length");
            errors.push(FieldError::required(&location, why));
        }
        trimmed => reject(expressions.compile(trimmed, ReturnType::TextOrNull), text, &location, errors),
    }
}

fn mutations(spec: &Value, expressions: &ExpressionCompiler, path: &FieldPath<'_>, errors: &mut Errors) {
    let all = path.child("mutations");
    let mutations = spec.list(&["mutations"]);
    if mutations.is_empty() {
        let why = "mutations must contain at least one item";
        errors.push(FieldError::required(&all, why));
    }
    for (i, mutation) in mutations.iter().enumerate() {
        self::mutation(mutation, expressions, &all.index(i), errors);
    }
    one_of(spec, "reinvocationPolicy", &["IfNeeded", "Never"], path, errors);
}

fn mutation(mutation: &Value, expressions: &ExpressionCompiler, path: &FieldPath<'_>, errors: &mut Errors) {
    let kind = mutation.text(&["patchType"]);
    let (own, other, expected) = match kind {
        "JSONPatch" => ("jsonPatch", "applyConfiguration", ReturnType::Patches),
        "ApplyConfiguration" => ("applyConfiguration", "jsonPatch", ReturnType::Configuration),
        _ => {
            return one_of(mutation, "patchType", &["ApplyConfiguration", "JSONPatch"], path, errors);
        }
    };
    let location = path.child(own);
    match mutation.field(&[own]) {
        None => {
            let why = format!("must be specified when patchType is {kind}");
            errors.push(FieldError::required(&location, why));
        }
        Some(given) => {
            let text = given.text(&["expression"]).trim();
            let location = location.child("expression");
            match text {
                "" => errors.push(FieldError::required(&location, "")),
                text => reject(expressions.compile(text, expected), text, &location, errors),
            }
        }
    }
    if mutation.field(&[other]).is_some() {
        let why = format!("must not be specified when patchType is {kind}");
        let shown = format!("{{{other}}}");
        errors.push(FieldError::invalid(&path.child(other), shown.as_str(), why));
    }
}

fn param_reference(reference: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    const EXCLUSIVE: &str = "name and selector are mutually exclusive";
    let name = reference.text(&["name"]);
    let selector = reference.field(&["selector"]);
    let both = !name.is_empty() && selector.is_some();
    if !name.is_empty() {
        invalid_each(&path.child("name"), name, path_segment_errors(name), errors);
    }
    if both {
        errors.push(FieldError::forbidden(&path.child("name"), EXCLUSIVE));
    }
    if let Some(selector) = selector {
        label_selector(selector, &path.child("selector"), errors);
    }
    if both {
        errors.push(FieldError::forbidden(&path.child("selector"), EXCLUSIVE));
    }
    if name.is_empty() && selector.is_none() {
        let why = "one of name or selector must be specified";
        errors.push(FieldError::required(path, why));
    }
    one_of(reference, "parameterNotFoundAction", &["Deny", "Allow"], path, errors);
}

fn actions(actions: &[Value], path: &FieldPath<'_>, errors: &mut Errors) {
    let mut seen = HashSet::new();
    for (i, action) in actions.iter().filter_map(Value::as_str).enumerate() {
        if !ACTIONS.contains(&action) {
            errors.push(FieldError::not_supported(&path.index(i), action, &ACTIONS));
        }
        if !seen.insert(action) {
            errors.push(FieldError::duplicate(&path.index(i), action));
        }
    }
    if seen.contains("Deny") && seen.contains("Warn") {
        let why = "must not contain both Deny and Warn (repeating the same validation failure information in the API \
                   response and headers serves no purpose)";
        errors.push(FieldError::invalid(path, actions, why));
    }
    if seen.is_empty() {
        let why = "at least one validation action is required";
        errors.push(FieldError::required(path, why));
    }
}
