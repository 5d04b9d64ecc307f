//! Equality and ordering of values. Numbers of all three types are compared by numeric value.

use std::cmp::Ordering;

use features::KubernetesVersion;

use super::list::same_keys;
use super::{Library, List, Map, Value};
use crate::cost_tracker::CostTracker;
use crate::error::Error;
use crate::schema::{ListKind, Shape, property};

/// Evaluates `a == b`. Values of different types are unequal, and library values can be compared only with their own type.
pub(crate) fn equal(a: &Value<'_>, b: &Value<'_>, tracker: &mut CostTracker) -> Result<bool, Error> {
    tracker.step(1)?;
    Ok(match (a, b) {
        (Value::Null, _) | (_, Value::Null) => matches!((a, b), (Value::Null, Value::Null)),
        (Value::Bool(a), Value::Bool(b)) => a == b,
        (Value::String(a), Value::String(b)) => **a == **b,
        (Value::Bytes(a), Value::Bytes(b)) => a == b,
        (Value::Duration(a), Value::Duration(b)) => a == b,
        (Value::Timestamp(a), Value::Timestamp(b)) => a.same_instant(b),
        (Value::List(a), Value::List(b)) => lists_equal(a, b, tracker)?,
        (Value::Map(a), Value::Map(b)) => maps_equal(a, b, tracker)?,
        (Value::Optional(None), Value::Optional(None)) => true,
        (Value::Optional(Some(a)), Value::Optional(Some(b))) => equal(a, b, tracker)?,
        (Value::Type(a), Value::Type(b)) => **a == **b,
        (Value::Unknown(a), Value::Unknown(b)) => a.0 == b.0,
        (Value::Message(a), Value::Message(b)) => {
            if a.name != b.name || a.fields.len() != b.fields.len() {
                return Ok(false);
            }
            for (name, value) in &a.fields {
                let other = b.fields.iter().find(|(other, _)| other == name);
                let Some((_, other)) = other else {
                    return Ok(false);
                };
                if !equal(value, other, tracker)? {
                    return Ok(false);
                }
            }
            true
        }
        (Value::Library(a), b) => match (a, b) {
            (a, Value::Library(b)) => libraries_equal(a, b)?,
            _ => return Err(Error::no_such_overload()),
        },
        _ => numbers(a, b) == Some(Ordering::Equal),
    })
}

fn libraries_equal(a: &Library<'_>, b: &Library<'_>) -> Result<bool, Error> {
    Ok(match (a, b) {
        (Library::Quantity(a), Library::Quantity(b)) => a == b,
        (Library::Url(a), Library::Url(b)) => a.to_string() == b.to_string(),
        (Library::Ip(a), Library::Ip(b)) => a == b,
        (Library::Cidr(a), Library::Cidr(b)) => a == b,
        (Library::Semver(a), Library::Semver(b)) => a.cmp(b) == Ordering::Equal,
        (Library::Format(a), Library::Format(b)) => a.name == b.name,
        _ => return Err(Error::no_such_overload()),
    })
}

fn lists_equal(a: &List<'_>, b: &List<'_>, tracker: &mut CostTracker) -> Result<bool, Error> {
    if a.len() != b.len() {
        return Ok(false);
    }
    let kind = a.kind();
    if let ListKind::Atomic = kind {
        for (a, b) in a.iter().zip(b.iter()) {
            if !equal(&a?, &b?, tracker)? {
                return Ok(false);
            }
        }
        return Ok(true);
    }
    // Sets and maps have no order.
    let present = a.iter().collect::<Result<Vec<_>, _>>()?;
    let mut is_matched = vec![false; present.len()];
    for value in b.iter() {
        let value = value?;
        let mut found = false;
        for (own, is_matched) in present.iter().zip(&mut is_matched) {
            found = match kind {
                ListKind::Map(keys) => same_keys(keys, own, &value, tracker)? && equal(own, &value, tracker)?,
                _ => equal(own, &value, tracker)?,
            };
            if found {
                *is_matched = true;
                break;
            }
        }
        if !found {
            return Ok(false);
        }
    }
    // Items are left over if `b` has duplicates. Earlier versions overlook them.
    for (own, _) in present.iter().zip(is_matched).filter(|(_, is_matched)| !is_matched) {
        if tracker.version >= KubernetesVersion::V1_37 && !in_list(own, b, tracker)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn maps_equal(a: &Map<'_>, b: &Map<'_>, tracker: &mut CostTracker) -> Result<bool, Error> {
    if a.len() != b.len() {
        return Ok(false);
    }
    if let (Map::Json(one, Some(schema)), Map::Json(other, _)) = (a, b)
        && matches!(schema.shape(), Shape::Object)
    {
        // Fields that the schema does not know count as they are in JSON.
        for (name, json) in *one {
            let same = match property(*schema, name) {
                Some(_) => match (a.plain(name)?, b.plain(name)?) {
                    (Some(a), Some(b)) => equal(&a, &b, tracker)?,
                    (a, b) => a.is_none() && b.is_none(),
                },
                None => other.get(name).is_none_or(|other| other == json),
            };
            if !same {
                return Ok(false);
            }
        }
        return Ok(true);
    }
    for key in a.keys() {
        let same = match (a.get(&key)?, b.get(&key)?) {
            (Some(a), Some(b)) => equal(&a, &b, tracker)?,
            _ => false,
        };
        if !same {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns whether a list contains the value. Items that cannot be compared with it count as unequal.
pub(crate) fn in_list(value: &Value<'_>, list: &List<'_>, tracker: &mut CostTracker) -> Result<bool, Error> {
    // The common case: a text in a list of texts that was written out.
    if let (Value::String(text), List::Owned(owned)) = (value, list) {
        tracker.step(owned.values.len())?;
        return Ok(owned.values.iter().any(|item| item.as_str() == Some(text)));
    }
    for item in list.iter() {
        if equal(value, &item?, tracker).unwrap_or(false) {
            return Ok(true);
        }
        tracker.step(1)?;
    }
    Ok(false)
}

/// Compares two numbers. Returns `None` if either value is not numeric or is NaN.
fn numbers(a: &Value<'_>, b: &Value<'_>) -> Option<Ordering> {
    match (a, b) {
        (Value::Int(a), Value::Int(b)) => Some(a.cmp(b)),
        (Value::Uint(a), Value::Uint(b)) => Some(a.cmp(b)),
        (Value::Double(a), Value::Double(b)) => a.partial_cmp(b),
        (Value::Int(a), Value::Uint(b)) => Some(i128::from(*a).cmp(&i128::from(*b))),
        (Value::Uint(a), Value::Int(b)) => Some(i128::from(*a).cmp(&i128::from(*b))),
        (Value::Double(a), Value::Int(b)) => double_with_whole(*a, i128::from(*b)),
        (Value::Double(a), Value::Uint(b)) => double_with_whole(*a, i128::from(*b)),
        (Value::Int(_) | Value::Uint(_), Value::Double(_)) => numbers(b, a).map(Ordering::reverse),
        _ => None,
    }
}

fn double_with_whole(a: f64, b: i128) -> Option<Ordering> {
    if a.is_nan() {
        return None;
    }
    // Whatever is beyond i128 is clamped by the cast, and stays beyond every 64-bit number.
    let whole = a.trunc() as i128;
    Some(whole.cmp(&b).then_with(|| a.fract().partial_cmp(&0.0).expect("a fraction of a number is a number")))
}

/// Returns the ordering of two values.
pub(crate) fn compare(a: &Value<'_>, b: &Value<'_>) -> Result<Ordering, Error> {
    Ok(match (a, b) {
        (Value::Bool(a), Value::Bool(b)) => a.cmp(b),
        (Value::String(a), Value::String(b)) => (**a).cmp(&**b),
        (Value::Bytes(a), Value::Bytes(b)) => a.cmp(b),
        (Value::Duration(a), Value::Duration(b)) => a.cmp(b),
        (Value::Timestamp(a), Value::Timestamp(b)) => a.instant().cmp(&b.instant()),
        (Value::Int(_) | Value::Uint(_) | Value::Double(_), Value::Int(_) | Value::Uint(_) | Value::Double(_)) => {
            numbers(a, b).ok_or("NaN values cannot be ordered")?
        }
        _ => return Err(Error::no_such_overload()),
    })
}
