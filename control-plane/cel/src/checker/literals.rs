//! Checks of literals: strings that must be valid durations, timestamps, patterns or formats, and lists whose items must have one type.

use super::Checker;
use crate::ast::{Expression, Id, Kind};
use crate::functions::{check_format, compile_pattern};
use crate::types::Type;
use crate::value::{Value, convert};

/// The type of a literal.
pub(super) fn type_of<'s>(value: &Value<'static>) -> Type<'s> {
    match value {
        Value::Null => Type::Null,
        Value::Bool(_) => Type::Bool,
        Value::Int(_) => Type::Int,
        Value::Uint(_) => Type::Uint,
        Value::Double(_) => Type::Double,
        Value::Bytes(_) => Type::Bytes,
        _ => Type::String,
    }
}

impl<'s> Checker<'_, 's, '_, '_> {
    /// Checks the literals in a type-checked expression, for example that the items of a list literal all have the same type. `mixed` lifts
    /// that rule. It is set inside calls of the CEL function `format`.
    pub(super) fn check_literals(&mut self, expression: &Expression, mixed: bool) {
        match &expression.kind {
            Kind::Missing | Kind::Literal(_) | Kind::Name(_) => {}
            Kind::Select { operand, .. } | Kind::Has { operand, .. } => {
                self.check_literals(operand, mixed);
            }
            Kind::Call { function, target, arguments } => {
                self.check_call(expression.id, function, target.as_deref(), arguments);
                let mixed = mixed || function == "format";
                for part in target.as_deref().into_iter().chain(arguments) {
                    self.check_literals(part, mixed);
                }
            }
            Kind::Logic { terms, .. } => {
                for term in terms {
                    self.check_literals(term, mixed);
                }
            }
            Kind::List(items) => {
                if !mixed {
                    let items = items.iter().map(|item| (item.value.id, item.optional));
                    self.check_same(items.collect(), true);
                }
                for item in items {
                    self.check_literals(&item.value, mixed);
                }
            }
            Kind::Map(entries) => {
                if !mixed {
                    self.check_same(entries.iter().map(|entry| (entry.key.id, false)).collect(), false);
                    let values = entries.iter().map(|entry| (entry.value.id, entry.optional));
                    self.check_same(values.collect(), false);
                }
                for entry in entries {
                    self.check_literals(&entry.key, mixed);
                    self.check_literals(&entry.value, mixed);
                }
            }
            Kind::Message { fields, .. } => {
                for field in fields {
                    self.check_literals(&field.value, mixed);
                }
            }
            Kind::Fold(fold) => {
                let parts = [Some(&fold.range), fold.filter.as_ref(), Some(&fold.step)];
                for part in parts.into_iter().flatten() {
                    self.check_literals(part, mixed);
                }
            }
            Kind::Bind(bind) => {
                self.check_literals(&bind.target, mixed);
                self.check_literals(&bind.body, mixed);
            }
        }
    }

    /// Reports an error for each element of a list or map literal whose type differs from that of the first element. Each element is given
    /// as its expression id and whether it is optional (`?item`). With `once`, which is set for lists, only the first mismatch is reported.
    fn check_same(&mut self, elements: Vec<(Id, bool)>, once: bool) {
        let mut first: Option<Type<'s>> = None;
        for (id, optional) in elements {
            let kind = match &self.types[id as usize] {
                Type::Optional(inner) if optional => (**inner).clone(),
                kind => kind.clone(),
            };
            match &first {
                None => first = Some(kind),
                Some(expected) if !expected.is(&kind) => {
                    let expected = expected.clone();
                    self.mismatch(id, &expected, &kind);
                    if once {
                        return;
                    }
                }
                Some(_) => {}
            }
        }
    }

    fn check_call(&mut self, id: Id, function: &str, target: Option<&Expression>, arguments: &[Expression]) {
        let Some(first) = arguments.first() else {
            return;
        };
        if let Kind::Literal(value) = &first.kind {
            let valid = match (function, value) {
                ("duration", value) => convert(value, "google.protobuf.Duration").is_ok(),
                ("timestamp", value) => convert(value, "google.protobuf.Timestamp").is_ok(),
                ("matches", Value::String(pattern)) => compile_pattern(pattern).is_ok(),
                _ => true,
            };
            if !valid {
                self.report(first.id, format!("invalid {function} argument"));
            }
        }
        if function == "format"
            && let Some(Kind::Literal(Value::String(template))) = target.map(|target| &target.kind)
            && let Kind::List(items) = &first.kind
        {
            let types: Vec<_> = items.iter().map(|item| &self.types[item.value.id as usize]).collect();
            if let Err((position, message)) = check_format(template, &types) {
                let about = position.map_or(id, |index| items[index].value.id);
                self.report(about, message);
            }
        }
    }
}
