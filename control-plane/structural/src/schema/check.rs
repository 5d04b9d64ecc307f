//! Validates a value against its schema, with upstream's messages.
//!
//! Validation ratchets (KEP-4008): in an update, an invalid value passes if it equals the old value at the same location. So an
//! update is first compared, and only its changes are validated.
//!
//! Upstream: `vendor/k8s.io/kube-openapi/pkg/validation/validate`.

mod number;

use std::collections::HashMap;
use std::sync::Arc;

use api_machinery::{FieldError, FieldErrors, ListType, go_json, go_quote, member, same};
use features::Features;
use serde_json::{Map, Value};

use super::compiled::{Additional, Check, Child, Node, Types, list_key};
use super::failures::Failures;
use super::path::Path;

/// The value that a field of a custom resource had before an update, with the field's schema node.
#[derive(Clone, Copy)]
struct Old<'v> {
    value: &'v Value,
    node: &'v Node,
    /// Whether schema validation skips the fields that an update leaves unchanged. This only saves work, and does not affect whether the
    /// object is valid.
    skips_unchanged: bool,
}

/// The result of validating a value. It counts the satisfied checks, to find the closest match among several alternatives.
#[derive(Clone, Copy)]
struct Outcome {
    valid: bool,
    fulfilled: u32,
}

impl Outcome {
    const VALID: Outcome = Outcome { valid: true, fulfilled: 1 };
}

/// Validates `value` against the schema `node`, and adds the violations to `errors`. `old` is the value before an update. `prefix` is the
/// value's field path, which is empty for the whole object.
pub(super) fn check(
    node: &Node,
    value: &Value,
    old: Option<&Value>,
    prefix: &str,
    features: Features,
    errors: &mut FieldErrors,
) {
    let are_changes_valid = old.is_some_and(|old| {
        let old = Old { value: old, node, skips_unchanged: true };
        check_location(node, value, Some(old), &Path::ROOT, None).valid
    });
    if !are_changes_valid {
        check_whole(node, value, old, prefix, features, errors);
    }
}

/// Validates the whole value against the schema `node`, without skipping unchanged parts, and adds the failures to `errors`. [`check`] must
/// give the same result as this function.
fn check_whole(
    node: &Node,
    value: &Value,
    old: Option<&Value>,
    prefix: &str,
    features: Features,
    errors: &mut FieldErrors,
) {
    if check_node(node, value, None, &Path::ROOT, None).valid {
        return;
    }
    let mut failures = Failures::new(prefix, features);
    let old = old.map(|value| Old { value, node, skips_unchanged: false });
    check_location(node, value, old, &Path::ROOT, Some(&mut failures));
    failures.report(errors);
}

/// Validates the value at one location of the object, with ratcheting: an invalid value is accepted if it equals the old value. The
/// alternative schemas for a location, such as those of `anyOf`, are not ratcheted.
fn check_location(
    node: &Node,
    value: &Value,
    old: Option<Old<'_>>,
    path: &Path<'_>,
    mut failures: Option<&mut Failures<'_>>,
) -> Outcome {
    if old.is_some_and(|old| old.skips_unchanged && same(old.value, value)) {
        return Outcome::VALID;
    }
    let before = failures.as_ref().map_or(0, |failures| failures.len());
    let mut outcome = check_node(node, value, old, path, failures.as_deref_mut());
    if !outcome.valid && old.is_some_and(|old| !old.skips_unchanged && old.value == value) {
        outcome.valid = true;
        if let Some(failures) = failures {
            failures.truncate(before);
        }
    }
    outcome
}

fn check_node(
    node: &Node,
    value: &Value,
    old: Option<Old<'_>>,
    path: &Path<'_>,
    failures: Option<&mut Failures<'_>>,
) -> Outcome {
    let mut checker = Checker { node, value, old, path, failures, outcome: Outcome::VALID, text_failed: false };
    checker.run();
    checker.outcome
}

struct Checker<'a, 'f, 'p> {
    node: &'a Node,
    value: &'a Value,
    old: Option<Old<'a>>,
    path: &'a Path<'a>,
    /// The collector of schema validation failures, or `None` if the caller only needs to know whether the value is valid.
    failures: Option<&'f mut Failures<'p>>,
    outcome: Outcome,
    /// Whether the string that is being validated has already failed a check of its schema. Upstream reports only one problem per string.
    text_failed: bool,
}

impl<'a> Checker<'a, '_, '_> {
    fn run(&mut self) {
        self.check_type();
        if self.value.is_null() {
            for check in &self.node.checks {
                if let Check::Enum(choices) = check {
                    self.choice(choices);
                }
            }
            return;
        }
        // What upstream counts for each kind of check that applies to the value.
        self.outcome.fulfilled += match self.value {
            Value::Number(_) | Value::Array(_) => 5,
            Value::String(_) | Value::Object(_) => 4,
            _ => 3,
        };
        if let Value::Number(number) = self.value {
            self.number_range(number);
        }
        for check in &self.node.checks {
            self.check(check);
        }
        match self.value {
            Value::String(text) => self.text_format(text),
            Value::Array(items) => self.items(items),
            Value::Object(map) => self.fields(map),
            _ => {}
        }
    }

    /// Records a validation failure for the current value. The error message is the value's path, then `in body`, then the text `ends`.
    fn fail(&mut self, ends: &str, make: impl FnOnce(&Value, &api_machinery::FieldPath<'_>, &str) -> FieldError) {
        self.outcome.valid = false;
        let (path, value) = (self.path, self.value);
        if let Some(failures) = &mut self.failures {
            let message = format!("{path} in body {ends}");
            failures.at(path, message, |field, message| make(value, field, message));
        }
    }

    fn invalid(&mut self, ends: &str) {
        self.fail(ends, |value, field, message| FieldError::invalid(field, value, message));
    }

    /// Records that a list or map with `size` entries, or else a string, is smaller than `least`.
    fn too_small(&mut self, ends: &str, size: Option<usize>, least: i64) {
        let has_type = self.failures.as_ref().is_some_and(|failures| failures.has_types_for_minimums);
        let least = usize::try_from(least).unwrap_or_default();
        self.fail(ends, |value, field, message| match (size, has_type) {
            (Some(size), true) => FieldError::too_few(field, size, least),
            (Some(size), false) => FieldError::invalid(field, size, message),
            (None, true) => FieldError::too_short(field, least),
            (None, false) => FieldError::invalid(field, value, message),
        });
    }

    /// Records a schema validation failure without a field path, as upstream does for some checks. `message` builds the text from the path
    /// of the current value.
    fn whole(&mut self, message: impl FnOnce(&str) -> String) {
        self.outcome.valid = false;
        if let Some(failures) = &mut self.failures {
            failures.whole(message(&self.path.to_string()));
        }
    }

    fn wrong_type(&mut self, expected: &str, found: &str) {
        let ends = format!("must be of type {expected}: {}", go_quote(found));
        self.fail(&ends, |_, field, message| FieldError::type_invalid(field, found, message));
    }

    fn check_type(&mut self) {
        let (node, found) = (self.node, Types::of(self.value));
        let types = node.types;
        if self.value.is_null() {
            if types != Types::ANY && !node.flags.nullable {
                self.outcome.fulfilled -= 1;
                self.wrong_type(types.name(), "null");
            }
            return;
        }
        if types == Types::ANY && node.format.is_none() {
            return;
        }
        self.outcome.fulfilled += 2;
        let whole_float = found == Types::NUMBER
            && types.contains(Types::INTEGER)
            && self.value.as_f64().is_some_and(number::is_whole);
        let fits = types.contains(found) || whole_float || found == Types::INTEGER && types.contains(Types::NUMBER);
        if fits {
            return;
        }
        let is_text = matches!(self.value, Value::String(_) | Value::Array(_));
        let numeric = types.contains(Types::NUMBER) || types.contains(Types::INTEGER);
        match node.format {
            // Upstream leaves strings with a format to the check of that, and lists with them.
            Some(_) if is_text && !numeric => {}
            Some(format) if !is_text => {
                let found = match found {
                    Types::INTEGER => "int64",
                    Types::NUMBER => "float64",
                    _ => "",
                };
                self.outcome.fulfilled -= 1;
                self.wrong_type(format.name(), found);
            }
            _ => {
                self.outcome.fulfilled -= 1;
                self.wrong_type(types.name(), found.name());
            }
        }
    }

    fn check(&mut self, check: &Check) {
        match (check, self.value) {
            (Check::AnyOf(branches), _) => self.any_of(branches),
            (Check::OneOf(branches), _) => self.one_of(branches),
            (Check::AllOf(branches), _) => self.all_of(branches),
            (Check::Not(branch), _) if !self.try_branch(branch).valid => {}
            (Check::Not(_), _) => self.whole(|path| format!("{} must not validate the schema (not)", go_quote(path))),
            (Check::Enum(choices), _) => self.choice(choices),
            (check, Value::String(text)) => self.text(check, text),
            (check, Value::Number(_)) => self.number(check),
            (check, Value::Array(items)) => self.list(check, items),
            (check, Value::Object(map)) => self.map(check, map),
            _ => {}
        }
    }

    fn choice(&mut self, choices: &[Value]) {
        let value = self.value;
        if choices.iter().any(|choice| number::is_choice(value, choice)) {
            return;
        }
        self.fail("should be one of the choices", |value, field, _| {
            let text = |choice: &Value| match choice {
                Value::String(text) => text.clone(),
                other => go_json(other),
            };
            let choices: Vec<String> = choices.iter().map(text).collect();
            let choices: Vec<&str> = choices.iter().map(String::as_str).collect();
            FieldError::not_supported(field, value, &choices)
        });
    }

    fn text(&mut self, check: &Check, text: &str) {
        if self.text_failed {
            return;
        }
        // Characters are counted only where bytes do not show it.
        let shorter = |least: i64| {
            (text.len() as i64) < least
                || (text.len() as i64) < least.saturating_mul(4) && (text.chars().count() as i64) < least
        };
        let longer = |most: i64| text.len() as i64 > most && text.chars().count() as i64 > most;
        self.text_failed = match check {
            Check::MaxLength(most) if longer(*most) => {
                let ends = format!("should be at most {most} chars long");
                self.fail(&ends, |_, field, _| FieldError::too_long(field, usize::try_from(*most).unwrap_or_default()));
                true
            }
            Check::MinLength(least) if shorter(*least) => {
                self.too_small(&format!("should be at least {least} chars long"), None, *least);
                true
            }
            Check::Pattern(pattern) => match pattern.matches(text) {
                Ok(true) => false,
                Ok(false) => {
                    self.invalid(&format!("should match '{}'", pattern.text()));
                    true
                }
                Err(problem) => {
                    let text = pattern.text();
                    self.invalid(&format!("should match '{text}, but pattern is invalid: {problem}'"));
                    true
                }
            },
            _ => false,
        };
    }

    fn text_format(&mut self, text: &str) {
        let Some(format) = self.node.format.filter(|format| format.is_of_string()) else {
            return;
        };
        self.outcome.fulfilled += 1;
        if !format.accepts(text) {
            self.wrong_type(format.name(), text);
        }
    }

    fn list(&mut self, check: &Check, items: &[Value]) {
        let size = items.len();
        match check {
            Check::MinItems(least) if (size as i64) < *least => {
                self.too_small(&format!("should have at least {least} items"), Some(size), *least);
            }
            Check::MaxItems(most) if size as i64 > *most => {
                let ends = format!("should have at most {most} items");
                self.fail(&ends, |_, field, _| {
                    FieldError::too_many(field, size, usize::try_from(*most).unwrap_or_default())
                });
            }
            Check::UniqueItems if super::lists::first_repeated(items).is_some() => {
                self.fail("shouldn't contain duplicates", |_, field, message| FieldError::invalid(field, "", message));
            }
            _ => {}
        }
    }

    fn map(&mut self, check: &Check, map: &Map<String, Value>) {
        let size = map.len();
        match check {
            Check::MinProperties(least) if (size as i64) < *least => {
                self.too_small(&format!("should have at least {least} properties"), Some(size), *least);
            }
            Check::MaxProperties(most) if size as i64 > *most => {
                let ends = format!("should have at most {most} properties");
                self.fail(&ends, |_, field, _| {
                    FieldError::too_many(field, size, usize::try_from(*most).unwrap_or_default())
                });
            }
            Check::Required(names) => {
                for name in names.iter().filter(|name| !map.contains_key(&***name)) {
                    self.outcome.valid = false;
                    if let Some(failures) = &mut self.failures {
                        let location = self.path.entry(name);
                        let message = format!("{location} in body is required");
                        failures.at(&location, message, |field, _| FieldError::required(field, ""));
                    }
                }
            }
            _ => {}
        }
    }

    /// Adds the result of validating one field or list item to the result for the value that contains it.
    fn merge(&mut self, part: Outcome) {
        self.outcome.valid &= part.valid;
        self.outcome.fulfilled = self.outcome.fulfilled.saturating_add(part.fulfilled);
    }

    fn items(&mut self, items: &'a [Value]) {
        let Some(node) = &self.node.items else {
            return;
        };
        let old_items = self.old.and_then(old_items);
        for (index, item) in items.iter().enumerate() {
            let old = old_items.as_ref().and_then(|old| old.of(item));
            let path = self.path.index(index);
            let part = check_location(node, item, old, &path, self.failures.as_deref_mut());
            self.merge(part);
        }
    }

    fn fields(&mut self, map: &'a Map<String, Value>) {
        if self.node.properties.is_empty() && matches!(self.node.additional, Additional::Unset) {
            return;
        }
        for (name, value) in map {
            let (node, path) = match self.node.child(name) {
                Child::Property(node) => (node, self.path.field(name)),
                Child::Entry(node) => (node, self.path.entry(name)),
                Child::Any if matches!(self.node.additional, Additional::Forbidden) => {
                    let location = self.path;
                    self.outcome.valid = false;
                    if let Some(failures) = &mut self.failures {
                        let message = format!("{location}.{name} in body is a forbidden property");
                        failures.at(location, message, |field, message| FieldError::invalid(field, "", message));
                    }
                    continue;
                }
                Child::Any | Child::Unknown => continue,
            };
            let type_meta = self.path.is_root() && matches!(name.as_str(), "apiVersion" | "kind");
            let old = self.old.filter(|_| !type_meta).and_then(|old| {
                let value = member(old.value.as_object()?, name)?;
                let node = old.node.child(name).node()?;
                Some(Old { value, node, ..old })
            });
            let part = check_location(node, value, old, &path, self.failures.as_deref_mut());
            self.merge(part);
        }
    }

    /// Validates the value against one alternative of a schema, such as a branch of `anyOf`. As upstream, validation ratcheting is off
    /// within an alternative, because an unchanged field would otherwise satisfy alternatives that it does not match.
    fn try_branch(&self, branch: &Node) -> Outcome {
        check_node(branch, self.value, None, self.path, None)
    }

    /// Reports why a value matches none of the alternative schemas `branches`, such as those of `anyOf`. Only the failures of the
    /// alternative that the value comes closest to matching are reported. `outcomes` holds the result for each alternative.
    fn explain(&mut self, branches: &[Arc<Node>], outcomes: &[Outcome]) {
        let mut best = 0;
        for (index, outcome) in outcomes.iter().enumerate() {
            if outcome.fulfilled > outcomes[best].fulfilled {
                best = index;
            }
        }
        self.merge(outcomes[best]);
        if let Some(failures) = self.failures.as_deref_mut() {
            check_node(&branches[best], self.value, None, self.path, Some(failures));
        }
    }

    fn any_of(&mut self, branches: &[Arc<Node>]) {
        let mut outcomes = Vec::new();
        for branch in branches {
            let outcome = self.try_branch(branch);
            if outcome.valid {
                return self.merge(outcome);
            }
            outcomes.push(outcome);
        }
        self.whole(|path| format!("{} must validate at least one schema (anyOf)", go_quote(path)));
        self.explain(branches, &outcomes);
    }

    fn one_of(&mut self, branches: &[Arc<Node>]) {
        let outcomes: Vec<Outcome> = branches.iter().map(|branch| self.try_branch(branch)).collect();
        let valid = outcomes.iter().filter(|outcome| outcome.valid).count();
        if valid == 1 {
            let first = outcomes.into_iter().find(|outcome| outcome.valid);
            return self.merge(first.expect("one is valid"));
        }
        let found = match valid {
            0 => "Found none valid".to_owned(),
            several => format!("Found {several} valid alternatives"),
        };
        self.whole(|path| {
            let path = go_quote(path);
            format!("{path} must validate one and only one schema (oneOf). {found}")
        });
        if valid == 0 {
            self.explain(branches, &outcomes);
        }
    }

    fn all_of(&mut self, branches: &[Arc<Node>]) {
        let mut valid = 0;
        for branch in branches {
            let failures = self.failures.as_deref_mut();
            let part = check_node(branch, self.value, None, self.path, failures);
            valid += usize::from(part.valid);
            self.merge(part);
        }
        if valid < branches.len() {
            let none = if valid == 0 { ". None validated" } else { "" };
            self.whole(|path| format!("{} must validate all the schemas (allOf){none}", go_quote(path)));
        }
    }
}

/// The items that a list with `x-kubernetes-list-map-keys` had before an update, indexed by key so that each new item can be compared with
/// its old value.
struct OldItems<'v> {
    node: &'v Node,
    skips_unchanged: bool,
    keys: &'v [String],
    by_key: HashMap<String, &'v Value>,
}

fn key_text(keys: &[String], item: &Map<String, Value>) -> String {
    let texts = list_key(keys, item);
    let texts = texts.into_iter().map(|value| value.map(Value::to_string));
    texts.map(|text| text.unwrap_or_default() + "\n").collect()
}

fn old_items(old: Old<'_>) -> Option<OldItems<'_>> {
    if old.node.list_type != Some(ListType::Map) {
        return None;
    }
    let items = old.value.as_array()?.iter().rev();
    let keyed = items.filter_map(|item| Some((key_text(&old.node.keys, item.as_object()?), item)));
    Some(OldItems {
        node: old.node.items.as_deref()?,
        skips_unchanged: old.skips_unchanged,
        keys: &old.node.keys,
        by_key: keyed.collect(),
    })
}

impl<'v> OldItems<'v> {
    fn of(&self, item: &Value) -> Option<Old<'v>> {
        let value = self.by_key.get(&key_text(self.keys, item.as_object()?))?;
        Some(Old { value, node: self.node, skips_unchanged: self.skips_unchanged })
    }
}

#[cfg(test)]
mod tests;
