//! The conversion functions, each named after its target type. `type` returns a value's type, and `dyn` turns type checks off.

use super::Row;
use crate::cost::CostRule;
use crate::cost_tracker::CostTracker;
use crate::error::Error;
use crate::value::{Value, convert, type_name};

pub(super) const ROWS: &[Row] = &[
    ("bool", CostRule::ONE, to::<0>, &["(bool): bool", "(string): bool"]),
    ("bytes", CostRule::ToBytes, to::<1>, &["(bytes): bytes", "(string): bytes"]),
    ("double", CostRule::ONE, to::<2>, &["(double): double", "(int): double", "(string): double", "(uint): double"]),
    ("duration", CostRule::ONE, to::<3>, &["(duration): duration", "(int): duration", "(string): duration"]),
    (
        "int",
        CostRule::ONE,
        to::<4>,
        &["(int): int", "(double): int", "(duration): int", "(string): int", "(timestamp): int", "(uint): int"],
    ),
    (
        "string",
        CostRule::ToString,
        to::<5>,
        &[
            "(string): string",
            "(bool): string",
            "(bytes): string",
            "(double): string",
            "(duration): string",
            "(int): string",
            "(timestamp): string",
            "(uint): string",
            "(ip): string",
            "(cidr): string",
        ],
    ),
    ("timestamp", CostRule::ONE, to::<6>, &["(timestamp): timestamp", "(int): timestamp", "(string): timestamp"]),
    ("uint", CostRule::ONE, to::<7>, &["(uint): uint", "(double): uint", "(int): uint", "(string): uint"]),
    (
        "type",
        CostRule::ONE,
        |_, arguments| match arguments {
            [value] => Ok(Value::Type(type_name(value))),
            _ => Err(Error::no_such_overload()),
        },
        &["(A): type(A)"],
    ),
    (
        "dyn",
        CostRule::ONE,
        |_, arguments| match arguments {
            [value] => Ok(value.clone()),
            _ => Err(Error::no_such_overload()),
        },
        &["(A): dyn"],
    ),
];

const TYPES: [&str; 8] =
    ["bool", "bytes", "double", "google.protobuf.Duration", "int", "string", "google.protobuf.Timestamp", "uint"];

fn to<'v, const TYPE: usize>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> Result<Value<'v>, Error> {
    let [value] = arguments else {
        return Err(Error::no_such_overload());
    };
    tracker.step(1 + value.size() as usize / 16)?;
    convert(value, TYPES[TYPE])
}
