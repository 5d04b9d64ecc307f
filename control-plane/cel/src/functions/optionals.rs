//! The functions on optional values. `or` and `orValue` are evaluated elsewhere, because they may skip evaluating their argument.

use super::Row;
use crate::cost::CostRule;
use crate::cost_tracker::CostTracker;
use crate::error::Error;
use crate::value::{Key, Text, Value};

pub(super) const ROWS: &[Row] = &[
    (
        "optional.of",
        CostRule::ONE,
        |_, arguments| match arguments {
            [value] => Ok(Value::optional(Some(value.clone()))),
            _ => Err(Error::no_such_overload()),
        },
        &["(V): optional(V)"],
    ),
    ("optional.ofNonZeroValue", CostRule::ONE, of_non_zero, &["(V): optional(V)"]),
    ("optional.none", CostRule::ONE, |_, _| Ok(Value::Optional(None)), &["(): optional(V)"]),
    ("value", CostRule::ONE, value, &["optional(V).(): V"]),
    (
        "hasValue",
        CostRule::ONE,
        |_, arguments| match arguments {
            [Value::Optional(value)] => Ok(Value::Bool(value.is_some())),
            _ => Err(Error::no_such_overload()),
        },
        &["optional(V).(): bool"],
    ),
    ("or", CostRule::ONE, evaluated_apart, &["optional(V).(optional(V)): optional(V)"]),
    ("orValue", CostRule::ONE, evaluated_apart, &["optional(V).(V): V"]),
    ("first", CostRule::ONE, |_, arguments| end(arguments, true), &["list(V).(): optional(V)"]),
    ("last", CostRule::ONE, |_, arguments| end(arguments, false), &["list(V).(): optional(V)"]),
    ("optional.unwrap", CostRule::ONE, unwrap, &["(list(optional(V))): list(V)"]),
    ("unwrapOpt", CostRule::ONE, unwrap, &["list(optional(V)).(): list(V)"]),
];

type EvalResult<'v> = Result<Value<'v>, Error>;

fn evaluated_apart<'v>(_: &mut CostTracker, _: &[Value<'v>]) -> EvalResult<'v> {
    Err(Error::no_such_overload())
}

fn is_zero(value: &Value<'_>) -> bool {
    match value {
        Value::Null | Value::Optional(None) => true,
        Value::Bool(value) => !value,
        Value::Double(value) => *value == 0.0,
        Value::Int(_) | Value::Uint(_) => Key::of(value) == Some(Key::Int(0)),
        Value::Duration(length) => *length == 0,
        Value::String(_) | Value::Bytes(_) | Value::List(_) | Value::Map(_) => value.size() == 0,
        Value::Message(message) => message.fields.is_empty(),
        _ => false,
    }
}

fn of_non_zero<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    match arguments {
        [value] if is_zero(value) => Ok(Value::Optional(None)),
        [value] => Ok(Value::optional(Some(value.clone()))),
        _ => Err(Error::no_such_overload()),
    }
}

fn value<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    match arguments {
        [Value::Optional(Some(value))] => Ok((**value).clone()),
        [Value::Optional(None)] => Err("optional.none() dereference".into()),
        _ => Err(Error::no_such_overload()),
    }
}

fn end<'v>(arguments: &[Value<'v>], first: bool) -> EvalResult<'v> {
    let [Value::List(list)] = arguments else {
        return Err(Error::no_such_overload());
    };
    let index = if first { Some(0) } else { list.len().checked_sub(1) };
    let found = index.and_then(|index| list.get(index)).transpose()?;
    Ok(Value::optional(found))
}

fn unwrap<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let [Value::List(list)] = arguments else {
        return Err(Error::no_such_overload());
    };
    tracker.values(list.len())?;
    let mut values = Vec::new();
    for value in list.iter() {
        match value? {
            Value::Optional(Some(value)) => values.push((*value).clone()),
            Value::Optional(None) => {}
            other => {
                let shown = crate::value::display(&other).map(Text::from)?;
                return Err(format!("value {} is not optional", &*shown).into());
            }
        }
    }
    Ok(Value::list(values))
}
