//! CEL's extensions for lists and sets: sorting, slices, ranges, set algebra.

use super::Row;
use crate::cost::CostRule;
use crate::cost_tracker::CostTracker;
use crate::error::Error;
use crate::value::{List, Value, compare, equal, in_list, type_name};

pub(super) const ROWS: &[Row] = &[
    ("slice", CostRule::NewList, slice, &["list(T).(int, int): list(T)"]),
    ("reverse", CostRule::NewList, reverse, &["list(T).(): list(T)"]),
    ("lists.range", CostRule::NewList, range, &["(int): list(int)"]),
    ("flatten", CostRule::Flatten, flatten, &["list(list(T)).(): list(T)", "list(dyn).(int): list(dyn)"]),
    ("distinct", CostRule::Pairs, distinct, &["list(T).(): list(T)"]),
    (
        "sort",
        CostRule::Pairs,
        sort,
        &[
            "list(int).(): list(int)",
            "list(uint).(): list(uint)",
            "list(double).(): list(double)",
            "list(bool).(): list(bool)",
            "list(duration).(): list(duration)",
            "list(timestamp).(): list(timestamp)",
            "list(string).(): list(string)",
            "list(bytes).(): list(bytes)",
        ],
    ),
    // What `sortBy` becomes.
    (
        "@sortByAssociatedKeys",
        CostRule::Pairs,
        sort_by,
        &[
            "list(T).(list(int)): list(T)",
            "list(T).(list(uint)): list(T)",
            "list(T).(list(double)): list(T)",
            "list(T).(list(bool)): list(T)",
            "list(T).(list(duration)): list(T)",
            "list(T).(list(timestamp)): list(T)",
            "list(T).(list(string)): list(T)",
            "list(T).(list(bytes)): list(T)",
        ],
    ),
    ("sets.contains", CostRule::Sets(1), sets_contains, &["(list(T), list(T)): bool"]),
    ("sets.equivalent", CostRule::Sets(2), sets_equivalent, &["(list(T), list(T)): bool"]),
    ("sets.intersects", CostRule::Sets(1), sets_intersect, &["(list(T), list(T)): bool"]),
];

type EvalResult<'v> = Result<Value<'v>, Error>;

fn all<'v>(list: &List<'v>, tracker: &mut CostTracker) -> Result<Vec<Value<'v>>, Error> {
    tracker.values(list.len())?;
    list.iter().collect()
}

fn slice<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let [Value::List(list), Value::Int(start), Value::Int(end)] = arguments else {
        return Err(Error::no_such_overload());
    };
    let wrong = |why: &str| Err(Error::from(format!("cannot slice({start}, {end}), {why}")));
    let (Ok(first), Ok(last)) = (usize::try_from(*start), usize::try_from(*end)) else {
        return wrong("negative indexes not supported");
    };
    if first > last {
        return wrong("start index must be less than or equal to end index");
    }
    if list.len() < last {
        return wrong(&format!("list is length {}", list.len()));
    }
    tracker.values(last - first)?;
    let values = (first..last).map(|index| list.at(index));
    Ok(Value::list(values.collect::<Result<_, _>>()?))
}

fn reverse<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let [Value::List(list)] = arguments else {
        return Err(Error::no_such_overload());
    };
    let mut values = all(list, tracker)?;
    values.reverse();
    Ok(Value::list(values))
}

fn range<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let [Value::Int(end)] = arguments else {
        return Err(Error::no_such_overload());
    };
    if *end < 0 && tracker.version >= features::KubernetesVersion::V1_37 {
        return Err(format!("lists.range: size must be non-negative, got {end}").into());
    }
    // Computed before it is made: the cost is one for each item.
    let count = u64::try_from(*end).unwrap_or(0);
    tracker.afford(count)?;
    tracker.values(count as usize)?;
    Ok(Value::list((0..count as i64).map(Value::Int).collect()))
}

fn flatten<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let (list, depth) = match arguments {
        [Value::List(list)] => (list, 1),
        [Value::List(list), Value::Int(depth)] => (list, *depth),
        _ => return Err(Error::no_such_overload()),
    };
    if depth < 0 {
        return Err("level must be non-negative".into());
    }
    let mut flat = Vec::new();
    flatten_into(list, depth, &mut flat, tracker)?;
    Ok(Value::list(flat))
}

fn flatten_into<'v>(
    list: &List<'v>,
    depth: i64,
    flat: &mut Vec<Value<'v>>,
    tracker: &mut CostTracker,
) -> Result<(), Error> {
    for value in list.iter() {
        tracker.values(1)?;
        match value? {
            Value::List(inner) if depth > 0 => flatten_into(&inner, depth - 1, flat, tracker)?,
            value => flat.push(value),
        }
    }
    Ok(())
}

fn distinct<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let [Value::List(list)] = arguments else {
        return Err(Error::no_such_overload());
    };
    let mut kept: Vec<Value<'v>> = Vec::new();
    for value in all(list, tracker)? {
        let mut seen = false;
        for other in &kept {
            seen = equal(&value, other, tracker).unwrap_or(false);
            if seen {
                break;
            }
        }
        tracker.step(0)?;
        if !seen {
            kept.push(value);
        }
    }
    Ok(Value::list(kept))
}

fn sort<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    match arguments {
        [list] => sort_by(tracker, &[list.clone(), list.clone()]),
        _ => Err(Error::no_such_overload()),
    }
}

fn sort_by<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let [Value::List(list), Value::List(keys)] = arguments else {
        return Err(Error::no_such_overload());
    };
    let (values, keys) = (all(list, tracker)?, all(keys, tracker)?);
    let Some(first) = keys.first() else {
        return Ok(arguments[0].clone());
    };
    compare(first, first).map_err(|_| Error::from("list elements must be comparable"))?;
    let kind = type_name(first);
    if keys.iter().any(|key| *type_name(key) != *kind) {
        return Err("list elements must have the same type".into());
    }
    tracker.step(keys.len() * 16)?;
    let mut pairs: Vec<_> = keys.into_iter().zip(values).collect();
    pairs.sort_by(|(a, _), (b, _)| compare(a, b).unwrap_or(std::cmp::Ordering::Equal));
    Ok(Value::list(pairs.into_iter().map(|(_, value)| value).collect()))
}

fn holds_all(list: &List<'_>, part: &List<'_>, tracker: &mut CostTracker) -> Result<bool, Error> {
    for value in part.iter() {
        if !in_list(&value?, list, tracker)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn sets_contains<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    match arguments {
        [Value::List(list), Value::List(part)] => Ok(Value::Bool(holds_all(list, part, tracker)?)),
        _ => Err(Error::no_such_overload()),
    }
}

fn sets_equivalent<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    match arguments {
        [Value::List(a), Value::List(b)] => {
            let same = holds_all(a, b, tracker)? && holds_all(b, a, tracker)?;
            Ok(Value::Bool(same))
        }
        _ => Err(Error::no_such_overload()),
    }
}

fn sets_intersect<'v>(tracker: &mut CostTracker, arguments: &[Value<'v>]) -> EvalResult<'v> {
    let [Value::List(a), Value::List(b)] = arguments else {
        return Err(Error::no_such_overload());
    };
    for value in a.iter() {
        if in_list(&value?, b, tracker)? {
            return Ok(Value::Bool(true));
        }
    }
    Ok(Value::Bool(false))
}
