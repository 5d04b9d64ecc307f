//! Kubernetes' own list functions, and the functions that find the index of an item or a substring.

use std::cmp::Ordering;

use super::{Row, operators, strings};
use crate::cost::CostRule;
use crate::cost_tracker::CostTracker;
use crate::error::Error;
use crate::value::{List, Value, compare, equal};

pub(super) const ROWS: &[Row] = &[
    (
        "isSorted",
        CostRule::Elements,
        is_sorted,
        &[
            "list(int).(): bool",
            "list(uint).(): bool",
            "list(double).(): bool",
            "list(bool).(): bool",
            "list(duration).(): bool",
            "list(timestamp).(): bool",
            "list(string).(): bool",
            "list(bytes).(): bool",
        ],
    ),
    (
        "sum",
        CostRule::Elements,
        sum,
        &["list(int).(): int", "list(uint).(): uint", "list(double).(): double", "list(duration).(): duration"],
    ),
    ("includes", CostRule::Elements, includes, &["dyn.(dyn): bool"]),
    ("max", CostRule::Elements, max, EXTREMES),
    ("min", CostRule::Elements, min, EXTREMES),
    (
        "indexOf",
        CostRule::Elements,
        index_of,
        &["string.(string): int", "string.(string, int): int", "list(A).(A): int"],
    ),
    (
        "lastIndexOf",
        CostRule::Elements,
        last_index_of,
        &["string.(string): int", "string.(string, int): int", "list(A).(A): int"],
    ),
];

const EXTREMES: &[&str] = &[
    "list(int).(): int",
    "list(uint).(): uint",
    "list(double).(): double",
    "list(bool).(): bool",
    "list(duration).(): duration",
    "list(timestamp).(): timestamp",
    "list(string).(): string",
    "list(bytes).(): bytes",
];

type EvalResult<'v> = Result<Value<'v>, Error>;

fn is_sorted<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let [Value::List(list)] = arguments else {
        return Err(Error::no_such_overload());
    };
    let mut last: Option<Value<'v>> = None;
    for value in list.iter() {
        tracker.step(1)?;
        let value = value?;
        if let Some(last) = &last
            && compare(last, &value)?.is_gt()
        {
            return Ok(Value::Bool(false));
        }
        last = Some(value);
    }
    Ok(Value::Bool(true))
}

fn sum<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let [Value::List(list)] = arguments else {
        return Err(Error::no_such_overload());
    };
    let mut total = None;
    for value in list.iter() {
        tracker.step(1)?;
        total = Some(match total {
            Some(total) => operators::add(tracker, &[total, value?])?,
            None => value?,
        });
    }
    Ok(total.unwrap_or(Value::Int(0)))
}

fn extreme<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>], name: &str, expected: Ordering) -> EvalResult<'v> {
    let [Value::List(list)] = arguments else {
        return Err(Error::no_such_overload());
    };
    let mut found: Option<Value<'v>> = None;
    for value in list.iter() {
        tracker.step(1)?;
        let value = value?;
        let better = match &found {
            Some(found) => compare(&value, found)? == expected,
            None => true,
        };
        if better {
            found = Some(value);
        }
    }
    found.ok_or_else(|| format!("{name} called on empty list").into())
}

fn max<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    extreme(tracker, arguments, "max", Ordering::Greater)
}

fn min<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    extreme(tracker, arguments, "min", Ordering::Less)
}

/// Returns the first of `positions` at which the list holds `value`.
fn position<'v>(
    list: &List<'v>,
    value: &Value<'v>,
    positions: impl Iterator<Item = usize>,
    tracker: &mut CostTracker,
) -> EvalResult<'v> {
    for index in positions {
        if equal(&list.at(index)?, value, tracker)? {
            return Ok(Value::Int(index as i64));
        }
    }
    Ok(Value::Int(-1))
}

/// Returns whether a list holds a value. Any other receiver counts as a list of one.
fn includes<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    match arguments {
        [Value::List(list), value] => {
            let index = position(list, value, 0..list.len(), tracker)?;
            Ok(Value::Bool(!matches!(index, Value::Int(-1))))
        }
        [single, value] => Ok(Value::Bool(equal(single, value, tracker)?)),
        _ => Err(Error::no_such_overload()),
    }
}

fn index_of<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    match arguments {
        [Value::List(list), value] => position(list, value, 0..list.len(), tracker),
        [Value::String(text), Value::String(part)] => Ok(Value::Int(strings::index_of(text, part, 0)?)),
        [Value::String(text), Value::String(part), Value::Int(from)] => {
            Ok(Value::Int(strings::index_of(text, part, *from)?))
        }
        _ => Err(Error::no_such_overload()),
    }
}

fn last_index_of<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    match arguments {
        [Value::List(list), value] => position(list, value, (0..list.len()).rev(), tracker),
        [Value::String(text), Value::String(part)] => Ok(Value::Int(strings::last_index_of(text, part, None)?)),
        [Value::String(text), Value::String(part), Value::Int(from)] => {
            Ok(Value::Int(strings::last_index_of(text, part, Some(*from))?))
        }
        _ => Err(Error::no_such_overload()),
    }
}
