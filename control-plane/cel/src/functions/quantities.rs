//! The CEL functions for quantities, as in `quantity('500Mi').isLessThan(quantity('1Gi'))`. The comparison functions here also accept
//! semantic versions.

use api_machinery::{Quantity, QuantityFormat};

use super::Row;
use crate::cost::CostRule;
use crate::cost_tracker::CostTracker;
use crate::error::Error;
use crate::value::{Library, Value};

pub(super) const ROWS: &[Row] = &[
    ("quantity", CostRule::ReadFirst, quantity, &["(string): quantity"]),
    ("isQuantity", CostRule::ReadFirst, is_quantity, &["(string): bool"]),
    ("sign", CostRule::ONE, |_, value| about(value, |value| Ok(Value::Int(value.sign().into()))), &["(quantity): int"]),
    (
        "isInteger",
        CostRule::ONE,
        |_, value| about(value, |value| Ok(Value::Bool(integer(value).is_some()))),
        &["quantity.(): bool"],
    ),
    (
        "asInteger",
        CostRule::ONE,
        |_, value| {
            about(value, |value| match integer(value) {
                Some(whole) => Ok(Value::Int(whole)),
                None => Err("cannot convert value to integer".into()),
            })
        },
        &["quantity.(): int"],
    ),
    (
        "asApproximateFloat",
        CostRule::ONE,
        |_, value| about(value, |value| Ok(Value::Double(value.approximate()))),
        &["quantity.(): double"],
    ),
    ("add", CostRule::ONE, |_, both| calculate(both, |a, b| a + b), CALCULATED),
    ("sub", CostRule::ONE, |_, both| calculate(both, |a, b| a - b), CALCULATED),
    ("isGreaterThan", CostRule::ONE, |_, both| Ok(Value::Bool(order(both)?.is_gt())), COMPARED),
    ("isLessThan", CostRule::ONE, |_, both| Ok(Value::Bool(order(both)?.is_lt())), COMPARED),
    (
        "compareTo",
        CostRule::ONE,
        |_, both| Ok(Value::Int(order(both)? as i64)),
        &["quantity.(quantity): int", "semver.(semver): int"],
    ),
];

const CALCULATED: &[&str] = &["quantity.(quantity): quantity", "quantity.(int): quantity"];
const COMPARED: &[&str] = &["quantity.(quantity): bool", "semver.(semver): bool"];

type EvalResult<'v> = Result<Value<'v>, Error>;

fn owned<'v>(quantity: Quantity) -> Value<'v> {
    Value::Library(Library::Quantity(quantity.into()))
}

fn quantity<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let [Value::String(text)] = arguments else {
        return Err(Error::no_such_overload());
    };
    match Quantity::parse(text) {
        Ok(quantity) => Ok(owned(quantity)),
        Err(error) => Err(error.to_string().into()),
    }
}

fn is_quantity<'v>(_: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    match arguments {
        [Value::String(text)] => Ok(Value::Bool(Quantity::parse(text).is_ok())),
        _ => Err(Error::no_such_overload()),
    }
}

fn about<'v>(arguments: &[Value<'v>], what: fn(Quantity) -> Result<Value<'static>, Error>) -> EvalResult<'v> {
    match arguments {
        [Value::Library(Library::Quantity(quantity))] => what(**quantity),
        _ => Err(Error::no_such_overload()),
    }
}

/// Returns the quantity as an integer, or `None` if it is not a whole number.
fn integer(quantity: Quantity) -> Option<i64> {
    let whole = quantity.value();
    (Quantity::from_integer(whole, quantity.format()) == quantity).then_some(whole)
}

fn calculate<'v>(arguments: &[Value<'v>], with: fn(Quantity, Quantity) -> Quantity) -> EvalResult<'v> {
    match arguments {
        [Value::Library(Library::Quantity(a)), Value::Library(Library::Quantity(b))] => Ok(owned(with(**a, **b))),
        [Value::Library(Library::Quantity(a)), Value::Int(b)] => {
            let b = Quantity::from_integer(*b, QuantityFormat::DecimalExponent);
            Ok(owned(with(**a, b)))
        }
        _ => Err(Error::no_such_overload()),
    }
}

fn order(arguments: &[Value<'_>]) -> Result<std::cmp::Ordering, Error> {
    match arguments {
        [Value::Library(Library::Quantity(a)), Value::Library(Library::Quantity(b))] => Ok(a.cmp(b)),
        [Value::Library(Library::Semver(a)), Value::Library(Library::Semver(b))] => Ok(a.cmp(b)),
        _ => Err(Error::no_such_overload()),
    }
}
