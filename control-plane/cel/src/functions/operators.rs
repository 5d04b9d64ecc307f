//! The operators of CEL.

use std::cmp::Ordering;

use super::Row;
use crate::cost::CostRule;
use crate::cost_tracker::CostTracker;
use crate::error::Error;
use crate::value::{Key, List, Map, Value, compare, concatenate, equal, in_list, no_such_key};

pub(super) const ROWS: &[Row] = &[
    ("!_", CostRule::ONE, not, &["(bool): bool"]),
    ("-_", CostRule::ONE, negate, &["(double): double", "(int): int"]),
    (
        "_+_",
        CostRule::Add,
        add,
        &[
            "(bytes, bytes): bytes",
            "(double, double): double",
            "(duration, duration): duration",
            "(duration, timestamp): timestamp",
            "(timestamp, duration): timestamp",
            "(int, int): int",
            "(list(A), list(A)): list(A)",
            "(string, string): string",
            "(uint, uint): uint",
        ],
    ),
    (
        "_-_",
        CostRule::ONE,
        subtract,
        &[
            "(double, double): double",
            "(duration, duration): duration",
            "(int, int): int",
            "(timestamp, duration): timestamp",
            "(timestamp, timestamp): duration",
            "(uint, uint): uint",
        ],
    ),
    ("_*_", CostRule::ONE, multiply, &["(double, double): double", "(int, int): int", "(uint, uint): uint"]),
    ("_/_", CostRule::ONE, divide, &["(double, double): double", "(int, int): int", "(uint, uint): uint"]),
    ("_%_", CostRule::ONE, modulo, &["(int, int): int", "(uint, uint): uint"]),
    ("_==_", CostRule::Compare, equals, &["(A, A): bool"]),
    ("_!=_", CostRule::Compare, differs, &["(A, A): bool"]),
    ("_<_", CostRule::Compare, less, ORDERED),
    ("_<=_", CostRule::Compare, less_or_equal, ORDERED),
    ("_>_", CostRule::Compare, greater, ORDERED),
    ("_>=_", CostRule::Compare, greater_or_equal, ORDERED),
    ("@in", CostRule::In, contains, &["(A, list(A)): bool", "(A, map(A, B)): bool"]),
    (
        "_[_]",
        CostRule::ONE,
        |_, arguments| match arguments {
            [value, key] => index(value, key),
            _ => Err(Error::no_such_overload()),
        },
        &[
            "(list(A), int): A",
            "(map(A, B), A): B",
            "(optional(list(A)), int): optional(A)",
            "(optional(map(A, B)), A): optional(B)",
        ],
    ),
    (
        "_[?_]",
        CostRule::ONE,
        |_, arguments| match arguments {
            [value, key] => optional_index(value, key),
            _ => Err(Error::no_such_overload()),
        },
        &[
            "(list(A), int): optional(A)",
            "(optional(list(A)), int): optional(A)",
            "(map(A, B), A): optional(B)",
            "(optional(map(A, B)), A): optional(B)",
        ],
    ),
    (
        "size",
        CostRule::ONE,
        size,
        &[
            "(bytes): int",
            "bytes.(): int",
            "(list(A)): int",
            "list(A).(): int",
            "(map(A, B)): int",
            "map(A, B).(): int",
            "(string): int",
            "string.(): int",
        ],
    ),
];

const ORDERED: &[&str] = &[
    "(bool, bool): bool",
    "(int, int): bool",
    "(int, double): bool",
    "(int, uint): bool",
    "(uint, uint): bool",
    "(uint, double): bool",
    "(uint, int): bool",
    "(double, double): bool",
    "(double, int): bool",
    "(double, uint): bool",
    "(string, string): bool",
    "(bytes, bytes): bool",
    "(timestamp, timestamp): bool",
    "(duration, duration): bool",
];

type EvalResult<'v> = Result<Value<'v>, Error>;

fn int<'v>(result: Option<i64>) -> EvalResult<'v> {
    Ok(Value::Int(result.ok_or("integer overflow")?))
}

fn uint<'v>(result: Option<u64>) -> EvalResult<'v> {
    Ok(Value::Uint(result.ok_or("unsigned integer overflow")?))
}

fn duration<'v>(result: Option<i64>) -> EvalResult<'v> {
    Ok(Value::Duration(result.ok_or("duration overflow")?))
}

fn not<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    match arguments {
        [Value::Bool(value)] => Ok(Value::Bool(!value)),
        _ => Err(Error::no_such_overload()),
    }
}

fn negate<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    match arguments {
        [Value::Int(value)] => int(value.checked_neg()),
        [Value::Double(value)] => Ok(Value::Double(-value)),
        [Value::Duration(value)] => duration(value.checked_neg()),
        _ => Err(Error::no_such_overload()),
    }
}

pub(super) fn add<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let [a, b] = arguments else {
        return Err(Error::no_such_overload());
    };
    match (a, b) {
        (Value::Int(a), Value::Int(b)) => int(a.checked_add(*b)),
        (Value::Uint(a), Value::Uint(b)) => uint(a.checked_add(*b)),
        (Value::Double(a), Value::Double(b)) => Ok(Value::Double(a + b)),
        (Value::String(a), Value::String(b)) => {
            tracker.text(a.len() + b.len())?;
            Ok(Value::text([&**a, &**b].concat()))
        }
        (Value::Bytes(a), Value::Bytes(b)) => {
            tracker.text(a.len() + b.len())?;
            Ok(Value::Bytes([&**a, &**b].concat().into()))
        }
        (Value::Duration(a), Value::Duration(b)) => duration(a.checked_add(*b)),
        (Value::Timestamp(time), Value::Duration(length)) | (Value::Duration(length), Value::Timestamp(time)) => {
            Ok(Value::Timestamp(time.plus(i128::from(*length))?))
        }
        (Value::List(a), Value::List(b)) => Ok(Value::List(concatenate(a, b, tracker)?)),
        _ => Err(Error::no_such_overload()),
    }
}

fn subtract<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    match arguments {
        [Value::Int(a), Value::Int(b)] => int(a.checked_sub(*b)),
        [Value::Uint(a), Value::Uint(b)] => uint(a.checked_sub(*b)),
        [Value::Double(a), Value::Double(b)] => Ok(Value::Double(a - b)),
        [Value::Duration(a), Value::Duration(b)] => duration(a.checked_sub(*b)),
        [Value::Timestamp(time), Value::Duration(length)] => Ok(Value::Timestamp(time.plus(-i128::from(*length))?)),
        [Value::Timestamp(a), Value::Timestamp(b)] => Ok(Value::Duration(a.minus(b)?)),
        _ => Err(Error::no_such_overload()),
    }
}

fn multiply<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    match arguments {
        [Value::Int(a), Value::Int(b)] => int(a.checked_mul(*b)),
        [Value::Uint(a), Value::Uint(b)] => uint(a.checked_mul(*b)),
        [Value::Double(a), Value::Double(b)] => Ok(Value::Double(a * b)),
        _ => Err(Error::no_such_overload()),
    }
}

fn divide<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    match arguments {
        [Value::Int(_), Value::Int(0)] | [Value::Uint(_), Value::Uint(0)] => Err("division by zero".into()),
        [Value::Int(a), Value::Int(b)] => int(a.checked_div(*b)),
        [Value::Uint(a), Value::Uint(b)] => Ok(Value::Uint(a / b)),
        [Value::Double(a), Value::Double(b)] => Ok(Value::Double(a / b)),
        _ => Err(Error::no_such_overload()),
    }
}

fn modulo<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    match arguments {
        [Value::Int(_), Value::Int(0)] | [Value::Uint(_), Value::Uint(0)] => Err("modulus by zero".into()),
        [Value::Int(a), Value::Int(b)] => int(a.checked_rem(*b)),
        [Value::Uint(a), Value::Uint(b)] => Ok(Value::Uint(a % b)),
        _ => Err(Error::no_such_overload()),
    }
}

fn equals<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    match arguments {
        [a, b] => Ok(Value::Bool(equal(a, b, tracker)?)),
        _ => Err(Error::no_such_overload()),
    }
}

fn differs<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    match arguments {
        [a, b] => Ok(Value::Bool(!equal(a, b, tracker)?)),
        _ => Err(Error::no_such_overload()),
    }
}

fn order(arguments: &[Value<'_>]) -> Result<Ordering, Error> {
    match arguments {
        [a, b] => compare(a, b),
        _ => Err(Error::no_such_overload()),
    }
}

fn less<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    Ok(Value::Bool(order(arguments)?.is_lt()))
}

fn less_or_equal<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    Ok(Value::Bool(order(arguments)?.is_le()))
}

fn greater<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    Ok(Value::Bool(order(arguments)?.is_gt()))
}

fn greater_or_equal<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    Ok(Value::Bool(order(arguments)?.is_ge()))
}

fn contains<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    match arguments {
        [value, Value::List(list)] => Ok(Value::Bool(in_list(value, list, tracker)?)),
        [key, Value::Map(map)] => Ok(Value::Bool(map.contains(key)?)),
        _ => Err(Error::no_such_overload()),
    }
}

fn size<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    match arguments {
        [value @ (Value::String(_) | Value::Bytes(_) | Value::List(_) | Value::Map(_))] => {
            // Characters are counted.
            tracker.step(value.as_str().map_or(0, |text| text.len() / 32))?;
            Ok(Value::Int(value.size() as i64))
        }
        _ => Err(Error::no_such_overload()),
    }
}

/// Converts a list index to an integer: `1`, `1u` and `1.0` are the same index.
fn position(key: &Value<'_>) -> Result<i64, Error> {
    match Key::of(key) {
        Some(Key::Int(index)) => Ok(index),
        _ => Err(format!("unsupported index value of type {}", &*crate::value::type_name(key)).into()),
    }
}

fn find<'v>(value: &Value<'v>, key: &Value<'_>) -> Result<Option<Value<'v>>, Error> {
    match value {
        Value::Map(map) => map_entry(map, key),
        Value::List(list) => list_item(list, key),
        Value::Message(message) => {
            let field = message.fields.iter().find(|(name, _)| Some(&**name) == key.as_str());
            Ok(field.map(|(_, value)| value.clone()))
        }
        _ => Ok(None),
    }
}

fn map_entry<'v>(map: &Map<'v>, key: &Value<'_>) -> Result<Option<Value<'v>>, Error> {
    map.get(key)
}

fn list_item<'v>(list: &List<'v>, key: &Value<'_>) -> Result<Option<Value<'v>>, Error> {
    let index = usize::try_from(position(key)?).ok();
    index.and_then(|index| list.get(index)).transpose()
}

/// Evaluates `value[key]` or a field selection. A value that is not a container fails with "no such key".
pub(crate) fn index<'v>(value: &Value<'v>, key: &Value<'_>) -> EvalResult<'v> {
    match value {
        Value::Optional(None) => Ok(Value::Optional(None)),
        Value::Optional(Some(inner)) => Ok(Value::optional(find(inner, key)?)),
        _ => match (find(value, key)?, value) {
            (Some(found), _) => Ok(found),
            (None, Value::List(_)) => Err(format!("index out of bounds: {}", position(key)?).into()),
            (None, _) => Err(no_such_key(key)),
        },
    }
}

/// Evaluates `value[?key]` or `value.?field`.
pub(crate) fn optional_index<'v>(value: &Value<'v>, key: &Value<'_>) -> EvalResult<'v> {
    match value {
        Value::Optional(None) => Ok(Value::Optional(None)),
        Value::Optional(Some(inner)) => Ok(Value::optional(find(inner, key)?)),
        _ => Ok(Value::optional(find(value, key)?)),
    }
}
