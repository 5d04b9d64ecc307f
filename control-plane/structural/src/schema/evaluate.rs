//! Evaluates the CEL rules of a schema on an object.
//!
//! A rule sees the value at its location as `self`. In an update it sees the old value as `oldSelf`, if the two can be correlated. A rule
//! that was already violated is not an error as long as its value is unchanged (KEP-4008), but the user is warned.
//!
//! Upstream: `staging/src/k8s.io/apiextensions-apiserver/pkg/apiserver/schema/cel`.

use std::collections::HashMap;

use api_machinery::{FieldError, FieldErrors, FieldPath, ListType};
use cel::{Activation, Budget, ErrorKind, LIMIT_PER_OBJECT};
use features::Features;
use serde_json::Value;

use super::compiled::{Child, Node, list_key};
use super::expression::{Compiled, Reason, Rule};
use super::path::{EMPTY_PATH, OBJECT};

/// The maximum size of a message that a rule's `messageExpression` produces.
const MAX_MESSAGE_BYTES: usize = 5 * 1024;

/// The maximum number of warnings about CEL validation rules that a custom resource already violated before an update.
const MAX_WARNINGS: usize = 100;

/// The error that ends the evaluation of a custom resource's CEL validation rules early, so that no further rule runs.
struct Stop;

/// A value in an updated custom resource, paired with the value at the same path before the update.
#[derive(Clone, Copy)]
struct Pair<'v> {
    new: &'v Value,
    old: &'v Value,
}

/// The new and old values of the current field and of its nearest ancestor. Validation ratcheting compares them, in order to tolerate a
/// violated CEL rule if the update did not change the value.
#[derive(Clone, Copy, Default)]
struct RatchetState<'v> {
    here: Option<Pair<'v>>,
    /// The new and old values of the nearest enclosing field that existed before the update. Validation ratcheting compares them if the
    /// field being validated has no old value of its own.
    above: Option<Pair<'v>>,
}

impl<'v> RatchetState<'v> {
    fn is_unchanged(self) -> bool {
        self.here.or(self.above).is_some_and(|pair| pair.new == pair.old)
    }

    fn below(self, here: Option<Pair<'v>>) -> RatchetState<'v> {
        match self.here {
            None => self,
            above => RatchetState { here, above },
        }
    }
}

struct Evaluation<'e> {
    errors: &'e mut FieldErrors,
    warnings: Vec<String>,
    budget: Budget,
    features: Features,
}

/// Evaluates all CEL validation rules of the schema `root` on a custom resource. Returns warnings for the rules that were already violated
/// before the update.
pub(super) fn evaluate(
    root: &Node,
    object: &Value,
    old: Option<&Value>,
    features: Features,
    errors: &mut FieldErrors,
) -> Vec<String> {
    let mut evaluation = Evaluation { errors, warnings: Vec::new(), budget: Budget::new(LIMIT_PER_OBJECT), features };
    let here = old.map(|old| Pair { new: object, old });
    let before = RatchetState { here, above: None };
    // What remains unchecked has been reported.
    let _ = evaluation.value(root, object, old, before, &OBJECT, true);
    evaluation.warnings
}

/// Evaluates all CEL validation rules on a schema's default value twice: once as on a create, without an old value, and once as on an
/// update that leaves the value unchanged.
pub(super) fn evaluate_default(
    node: &Node,
    value: &Value,
    features: Features,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    for old in [Some(value), None] {
        let before = errors.len();
        let budget = Budget::new(LIMIT_PER_OBJECT);
        let mut evaluation = Evaluation { errors, warnings: Vec::new(), budget, features };
        let _ = evaluation.value(node, value, old, RatchetState::default(), path, false);
        if errors.len() > before {
            return;
        }
    }
}

impl Evaluation<'_> {
    fn value<'v>(
        &mut self,
        node: &'v Node,
        value: &'v Value,
        old: Option<&'v Value>,
        before: RatchetState<'v>,
        path: &FieldPath<'_>,
        root: bool,
    ) -> Result<(), Stop> {
        if !node.flags.rules || value.is_null() || self.errors.is_full() {
            return Ok(());
        }
        let old = old.filter(|old| !old.is_null());
        if let Some(rules) = &node.rules {
            for (rule, compiled) in rules.compiled(node, root, self.features) {
                self.rule(rule, compiled, node, value, old, before, path, root)?;
            }
        }
        match value {
            Value::Array(items) => self.items(node, items, old, before, path),
            Value::Object(map) => {
                for (name, value) in map {
                    let (below, location) = match node.child(name) {
                        Child::Property(below) => (below, path.child(name)),
                        Child::Entry(below) => (below, path.key(name)),
                        Child::Any | Child::Unknown => continue,
                    };
                    let old = old.and_then(|old| old.get(name));
                    let before = match name.as_str() {
                        "apiVersion" | "kind" if root => RatchetState::default(),
                        _ => {
                            let theirs = before.here.and_then(|pair| pair.old.get(name));
                            before.below(theirs.map(|old| Pair { new: value, old }))
                        }
                    };
                    self.value(below, value, old, before, &location, false)?;
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn items<'v>(
        &mut self,
        node: &'v Node,
        items: &'v [Value],
        old: Option<&'v Value>,
        before: RatchetState<'v>,
        path: &FieldPath<'_>,
    ) -> Result<(), Stop> {
        let Some(below) = node.items.as_deref().filter(|below| below.flags.rules) else {
            return Ok(());
        };
        let keyed = node.list_type == Some(ListType::Map);
        let key = |item: &Value| {
            let key = list_key(&node.keys, item.as_object()?);
            Some(key.into_iter().map(|value| format!("{value:?}")).collect::<String>())
        };
        let known = old.and_then(Value::as_array).filter(|_| keyed).into_iter().flatten();
        let known: HashMap<String, &Value> = known.filter_map(|item| Some((key(item)?, item))).collect();
        for (index, item) in items.iter().enumerate() {
            let old = if known.is_empty() { None } else { key(item).and_then(|key| known.get(&key).copied()) };
            let before = before.below(old.map(|old| Pair { new: item, old }));
            self.value(below, item, old, before, &path.index(index), false)?;
        }
        Ok(())
    }

    #[allow(clippy::too_many_arguments)]
    fn rule<'v>(
        &mut self,
        rule: &'v Rule,
        compiled: &'v Compiled,
        node: &'v Node,
        value: &'v Value,
        old: Option<&'v Value>,
        before: RatchetState<'v>,
        path: &FieldPath<'_>,
        root: bool,
    ) -> Result<(), Stop> {
        let optional = rule.optional_old == Some(true);
        if compiled.reads_old && old.is_none() && !optional {
            return Ok(());
        }
        let whole = cel::Resource(node);
        let schema: &dyn cel::Schema = if root || node.flags.embedded { &whole } else { node };
        let type_name = node.types.name();
        let program = match &compiled.program {
            Ok(program) => program,
            Err(problem) => {
                self.invalid(path, type_name, format!("rule compile error: {problem}"));
                return Ok(());
            }
        };
        let mut activation = Activation::new().json("self", value, Some(schema));
        activation = match (optional, old) {
            (false, None) => activation,
            (false, Some(old)) => activation.json("oldSelf", old, Some(schema)),
            (true, old) => {
                let old = old.and_then(|old| cel::Value::typed(old, schema).ok());
                activation.value("oldSelf", cel::Value::optional(old))
            }
        };
        match program.evaluate(&activation, &mut self.budget) {
            Ok(result) if result.as_bool() == Some(true) => return Ok(()),
            Ok(_) => {}
            Err(error) => {
                let name = rule.name();
                let (stop, detail) = match error.kind() {
                    ErrorKind::Budget => (true, error.to_string()),
                    ErrorKind::Cost => {
                        let more = "no further validation rules will be run due to call cost exceeds limit for rule";
                        (true, format!("'{error}': {more}: {name}"))
                    }
                    ErrorKind::Evaluation if error.to_string().starts_with("no such overload") => {
                        let more =
                            "call arguments did not match a supported operator, function or macro signature for rule";
                        (false, format!("'{error}': {more}: {name}"))
                    }
                    ErrorKind::Evaluation => (false, format!("{error} evaluating rule: {name}")),
                };
                self.invalid(path, type_name, detail);
                return if stop { Err(Stop) } else { Ok(()) };
            }
        }
        let message = self.message(rule, compiled, &activation, path, type_name)?;
        let location = match &*rule.field {
            "" => *path,
            field => path.child(field),
        };
        let error = broken(rule, node, value, &location, message);
        if !compiled.reads_old && before.is_unchanged() {
            if self.warnings.len() < MAX_WARNINGS {
                self.warnings.push(error.to_string());
            }
        } else {
            self.errors.push(error);
        }
        Ok(())
    }

    /// Returns the message for a violated rule, from its `messageExpression` or its `message`.
    fn message<'v>(
        &mut self,
        rule: &'v Rule,
        compiled: &'v Compiled,
        activation: &Activation<'v>,
        path: &FieldPath<'_>,
        type_name: &str,
    ) -> Result<String, Stop> {
        let plain = match &*rule.message {
            "" => format!("failed rule: {}", rule.name()),
            message => message.to_owned(),
        };
        let Some(program) = &compiled.message else {
            return Ok(plain);
        };
        match program.evaluate(activation, &mut self.budget) {
            Ok(value) => {
                let text = value.as_str().unwrap_or_default().trim();
                let usable = !text.is_empty() && text.len() <= MAX_MESSAGE_BYTES && !text.contains('\n');
                Ok(if usable { text.to_owned() } else { plain })
            }
            Err(error) if error.kind() == ErrorKind::Evaluation => Ok(plain),
            Err(error) => {
                let detail = match error.kind() {
                    ErrorKind::Cost => format!(
                        "no further validation rules will be run due to call cost exceeds limit for messageExpression: {}",
                        api_machinery::go_quote(&rule.message_expression)
                    ),
                    _ => "messageExpression evaluation failed due to running out of cost budget, no further validation rules will \
                          be run"
                        .to_owned(),
                };
                self.invalid(path, type_name, detail);
                Err(Stop)
            }
        }
    }

    fn invalid(&mut self, path: &FieldPath<'_>, type_name: &str, detail: String) {
        let error = FieldError::invalid(path, type_name, detail);
        self.errors.push(named(error));
    }
}

/// If the error's field path is empty, which means the root of the object, replaces it with the text that upstream prints for an empty
/// path.
fn named(mut error: FieldError) -> FieldError {
    if error.field.is_empty() {
        error.field = EMPTY_PATH.to_owned();
    }
    error
}

fn broken(rule: &Rule, node: &Node, value: &Value, path: &FieldPath<'_>, message: String) -> FieldError {
    let error = match rule.reason {
        Reason::Invalid => FieldError::invalid(path, value, message),
        Reason::Forbidden => FieldError::forbidden(path, message),
        Reason::Required => FieldError::required(path, message),
        Reason::Duplicate => FieldError::duplicate(path, value),
    };
    named(match node.types.name() {
        "object" | "array" => error.without_value(),
        _ => error,
    })
}
