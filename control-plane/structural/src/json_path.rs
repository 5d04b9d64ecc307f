//! Parses and evaluates the JSONPath expressions of printer columns. The syntax is kubectl's JSONPath without its templates.
//!
//! Examples: `.status.conditions[?(@.type=="Ready")].status`, `.spec.ports[*].port`, `.metadata.labels.example\.org/name`
//!
//! Upstream: `staging/src/k8s.io/client-go/util/jsonpath`.

mod parse;

use std::borrow::Cow;
use std::cmp::Ordering;

use serde_json::Value;

/// The maximum number of values that one JSONPath may match. A limit is needed because a path with several `..` matches each value many
/// times.
const MAX_FOUND: usize = 10_000;

/// A parsed JSONPath expression.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct JsonPath(Box<[Step]>);

#[derive(Debug, Clone, PartialEq)]
enum Step {
    Field(Box<str>),
    /// The wildcard `*`, which selects every child.
    Every,
    /// The recursive descent `..`.
    Recursive,
    /// An array slice, `[from:to:by]`.
    Slice {
        from: Option<i64>,
        to: Option<i64>,
        /// Whether this JSONPath array slice is a single index, such as `[2]`. A negative index counts from the end.
        single: bool,
        by: Option<i64>,
    },
    Union(Box<[JsonPath]>),
    Filter {
        left: JsonPath,
        /// The comparison operator and right operand of a JSONPath filter. With `None`, the filter only tests whether its left operand
        /// exists.
        compared: Option<(Box<str>, JsonPath)>,
    },
    Literal(Value),
}

type Found<'v> = Vec<Cow<'v, Value>>;

/// The error for a path that cannot be followed in a value: an index out of bounds, or a filter on a value that is not a list.
#[derive(Debug, PartialEq)]
pub(crate) struct NotApplicable;

impl JsonPath {
    /// Returns all parts of `value` that this JSONPath matches. Missing fields are not an error.
    pub(crate) fn find<'v>(&self, value: &'v Value) -> Result<Found<'v>, NotApplicable> {
        self.follow(vec![Cow::Borrowed(value)])
    }

    fn follow<'v>(&self, start: Found<'v>) -> Result<Found<'v>, NotApplicable> {
        let mut found = start;
        for step in &self.0 {
            found = step.apply(found)?;
            if found.len() > MAX_FOUND {
                return Err(NotApplicable);
            }
        }
        Ok(found)
    }
}

/// Returns the items of a list or the values of a map, borrowed if `value` is borrowed.
fn parts<'v>(value: Cow<'v, Value>) -> Found<'v> {
    match value {
        Cow::Borrowed(Value::Array(items)) => items.iter().map(Cow::Borrowed).collect(),
        Cow::Borrowed(Value::Object(map)) => map.values().map(Cow::Borrowed).collect(),
        Cow::Owned(Value::Array(items)) => items.into_iter().map(Cow::Owned).collect(),
        Cow::Owned(Value::Object(map)) => map.into_iter().map(|(_, v)| Cow::Owned(v)).collect(),
        _ => Vec::new(),
    }
}

fn field<'v>(value: Cow<'v, Value>, name: &str) -> Option<Cow<'v, Value>> {
    match value {
        Cow::Borrowed(value) => value.as_object()?.get(name).map(Cow::Borrowed),
        Cow::Owned(value) => value.as_object()?.get(name).cloned().map(Cow::Owned),
    }
}

fn descend<'v>(value: Cow<'v, Value>, found: &mut Found<'v>) {
    if found.len() > MAX_FOUND {
        return;
    }
    let below = parts(value.clone());
    if below.is_empty() {
        return;
    }
    found.push(value);
    below.into_iter().for_each(|value| descend(value, found));
}

impl Step {
    fn apply<'v>(&self, values: Found<'v>) -> Result<Found<'v>, NotApplicable> {
        let mut found = Vec::new();
        match self {
            Step::Field(name) => {
                found.extend(values.into_iter().filter_map(|value| field(value, name)));
            }
            Step::Every => found.extend(values.into_iter().flat_map(parts)),
            Step::Recursive => values.into_iter().for_each(|value| descend(value, &mut found)),
            Step::Literal(value) => {
                found.extend(values.iter().map(|_| Cow::Owned(value.clone())));
            }
            Step::Union(paths) => {
                for path in paths {
                    found.extend(path.follow(values.clone())?);
                }
            }
            Step::Slice { .. } => {
                for value in values.into_iter().filter(|value| !value.is_null()) {
                    let length = value.as_array().ok_or(NotApplicable)?.len();
                    let chosen = self.indices(length as i64)?;
                    let mut items: Vec<Option<Cow<'v, Value>>> = parts(value).into_iter().map(Some).collect();
                    found.extend(chosen.filter_map(|index| items.get_mut(index)?.take()));
                }
            }
            Step::Filter { left, compared } => {
                for value in values {
                    value.as_array().ok_or(NotApplicable)?;
                    for item in parts(value) {
                        if passes(&item, left, compared.as_ref())? {
                            found.push(item);
                        }
                    }
                }
            }
        }
        Ok(found)
    }

    /// Returns the indices that this JSONPath slice step selects in a list with `length` elements.
    fn indices(&self, length: i64) -> Result<impl Iterator<Item = usize> + use<>, NotApplicable> {
        let Step::Slice { from, to, single, by } = self else {
            return Err(NotApplicable);
        };
        let counted = |index: i64| {
            if index < 0 { index.saturating_add(length) } else { index }
        };
        let from = counted(from.unwrap_or(0));
        let to = match to {
            _ if *single => from.checked_add(1).ok_or(NotApplicable)?,
            Some(to) => counted(*to),
            None => length,
        };
        let by = usize::try_from(by.unwrap_or(1)).unwrap_or(0);
        let outside = from < 0 || from >= length || to > length || to < from || by == 0;
        if from != to && outside {
            return Err(NotApplicable);
        }
        let end = if from == to { from } else { to };
        Ok((from.max(0) as usize..end.max(0) as usize).step_by(by.max(1)))
    }
}

fn passes(item: &Value, left: &JsonPath, compared: Option<&(Box<str>, JsonPath)>) -> Result<bool, NotApplicable> {
    let Some((operator, right)) = compared else {
        return Ok(left.find(item).is_ok_and(|found| !found.is_empty()));
    };
    let one = |path: &JsonPath| {
        let mut found = path.find(item)?;
        match found.len() {
            0 | 1 => Ok(found.pop().map(Cow::into_owned)),
            _ => Err(NotApplicable),
        }
    };
    let (Some(left), Some(right)) = (one(left)?, one(right)?) else {
        return Ok(false);
    };
    let order = compare(&left, &right).ok_or(NotApplicable)?;
    Ok(match &**operator {
        "==" => order.is_eq(),
        "!=" => order.is_ne(),
        "<" => order.is_lt(),
        "<=" => order.is_le(),
        ">" => order.is_gt(),
        ">=" => order.is_ge(),
        _ => return Err(NotApplicable),
    })
}

/// Compares two values. Returns `None` unless they are of the same JSON type.
fn compare(left: &Value, right: &Value) -> Option<Ordering> {
    match (left, right) {
        (Value::String(left), Value::String(right)) => Some(left.cmp(right)),
        (Value::Bool(left), Value::Bool(right)) => Some(left.cmp(right)),
        (Value::Number(left), Value::Number(right)) if left.is_i64() == right.is_i64() => {
            match (left.as_i64(), right.as_i64()) {
                (Some(left), Some(right)) => Some(left.cmp(&right)),
                _ => left.as_f64()?.partial_cmp(&right.as_f64()?),
            }
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn found(path: &str) -> Option<Value> {
        let object = json!({
            "metadata": {"labels": {"example.org/a": "label"}},
            "l": [{"x": "p", "n": 1}, {"x": "q", "n": 2}, {"x": "r"}],
        });
        let path = JsonPath::parse(path).expect(path);
        let found = path.find(&object).ok()?;
        Some(found.into_iter().map(Cow::into_owned).collect())
    }

    #[test]
    fn json_paths_match_the_same_values_as_in_kubectl() {
        for (path, expected) in [
            (".l[0].x", json!(["p"])),
            (".l[-1].x", json!(["r"])),
            (".l[*].x", json!(["p", "q", "r"])),
            (".l[0:2].x", json!(["p", "q"])),
            (".l[::2].x", json!(["p", "r"])),
            (".l[0,2].x", json!(["p", "r"])),
            (r#".l[?(@.x=="q")].n"#, json!([2])),
            (".l[?(@.n>1)].x", json!(["q"])),
            (".l[?(@.n)].x", json!(["p", "q"])),
            (r".metadata.labels.example\.org/a", json!(["label"])),
            (".metadata.labels['example\\.org/a']", json!(["label"])),
            ("..n", json!([1, 2])),
            (".missing.x", json!([])),
        ] {
            assert_eq!(found(path), Some(expected), "{path}");
        }
        assert_eq!(found(".l[5].x"), None);
        assert_eq!(found(".l[9223372036854775807].x"), None);
        assert_eq!(found(".metadata[0]"), None);
    }

    #[test]
    fn invalid_json_paths_are_rejected() {
        for path in [".l[", ".l[x]", ".l[?(@.x", "%", ".a}{.b", "....", ".l[?(@.x==\"q\")"] {
            assert_eq!(JsonPath::parse(path), None, "{path}");
        }
    }

    #[test]
    fn json_path_with_many_recursive_descents_terminates() {
        let wide = json!({"a": (0..2000).map(|n| json!({"a": [n]})).collect::<Vec<_>>()});
        let path = JsonPath::parse("..a..a..a..a..a..a").expect("valid");
        assert_eq!(path.find(&wide).map(|found| found.len()).unwrap_or(0), 0);
    }
}
