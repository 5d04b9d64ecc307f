//! The `shardSelector` of a list or watch: ranges of the hash of one field, written as a small subset of CEL (KEP-5866).
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/sharding`.

use std::fmt;
use std::hash::Hasher;
use std::ops::Range;
use std::str::FromStr;

use api_machinery::go_quote;

use crate::ast::{Expression, Kind};
use crate::parser::parse;
use crate::source::Source;
use crate::value::Value;

const FIELDS: [&str; 2] = ["object.metadata.uid", "object.metadata.namespace"];
/// The end of the last shard, which is the only bound with 17 digits.
const END: u128 = 1 << 64;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid shard selector: {0}")]
pub struct ShardSelectorError(String);

fn invalid<T>(why: impl Into<String>) -> Result<T, ShardSelectorError> {
    Err(ShardSelectorError(why.into()))
}

/// One or more calls of `shardRange(FIELD, START, END)` for the same field, joined by `||`.
#[derive(Clone, Debug)]
pub struct ShardSelector {
    field: &'static str,
    ranges: Vec<Range<u128>>,
}

impl ShardSelector {
    /// Returns the path of the field that is hashed, such as `metadata.uid`.
    pub fn field(&self) -> &'static str {
        self.field.trim_start_matches("object.")
    }

    pub fn terms(&self) -> usize {
        self.ranges.len()
    }

    /// Returns whether an object whose field has this value belongs to the shard.
    pub fn contains(&self, value: &str) -> bool {
        let mut hasher = fnv::FnvHasher::default();
        hasher.write(value.as_bytes());
        let hash = u128::from(hasher.finish());
        self.ranges.iter().any(|range| range.contains(&hash))
    }
}

impl FromStr for ShardSelector {
    type Err = ShardSelectorError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.trim().is_empty() {
            return invalid("empty shard selector is not allowed; omit the parameter for unfiltered lists");
        }
        let mut source = Source::new(text.trim());
        let parsed = parse(&mut source, false);
        source.issues().or_else(|issues| invalid(format!("CEL parse error: {}", issues.first_message())))?;
        let mut calls = Vec::new();
        collect(&parsed.expression, &mut calls)?;
        let field = calls[0].0;
        if let Some((other, _)) = calls.iter().find(|(other, _)| *other != field) {
            return invalid(format!("all shard ranges must use the same field, got {field:?} and {other:?}"));
        }
        Ok(Self { field, ranges: calls.into_iter().map(|(_, range)| range).collect() })
    }
}

impl fmt::Display for ShardSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, Range { start, end }) in self.ranges.iter().enumerate() {
            let separator = if index == 0 { "" } else { " || " };
            write!(f, "{separator}shardRange({}, '{start:#018x}', '{end:#018x}')", self.field)?;
        }
        Ok(())
    }
}

/// The field and the range of one call of `shardRange`.
type Call = (&'static str, Range<u128>);

/// Adds the calls of an expression to `calls`. On success it has added at least one.
fn collect(expression: &Expression, calls: &mut Vec<Call>) -> Result<(), ShardSelectorError> {
    let function = match &expression.kind {
        Kind::Logic { all: false, terms } => return terms.iter().try_for_each(|term| collect(term, calls)),
        Kind::Call { function, arguments, .. } if function == "shardRange" => {
            return call(arguments).map(|call| calls.push(call));
        }
        Kind::Call { function, .. } => function,
        Kind::Logic { .. } => "_&&_",
        _ => return invalid("unexpected expression; expected shardRange() call or || operator"),
    };
    invalid(format!("unsupported function {}; only shardRange() and || are allowed", go_quote(function)))
}

fn call(arguments: &[Expression]) -> Result<Call, ShardSelectorError> {
    let [field, start, end] = arguments else {
        return invalid(format!("shardRange() requires exactly 3 arguments, got {}", arguments.len()));
    };
    let Some(path) = path(field) else {
        return invalid("shardRange() first argument: expected field path (e.g. object.metadata.uid)");
    };
    let Some(field) = FIELDS.into_iter().find(|field| *field == path) else {
        return invalid(format!("unsupported field path {}; supported: {}", go_quote(&path), FIELDS.join(", ")));
    };
    let (start, end) = (bound(start, "hexStart")?, bound(end, "hexEnd")?);
    if start >= end {
        return invalid(format!("shard range start {start:#018x} must be less than end {end:#018x}"));
    }
    Ok((field, start..end))
}

fn path(expression: &Expression) -> Option<String> {
    match &expression.kind {
        Kind::Name(name) => Some(name.clone()),
        Kind::Select { operand, field, optional: false } => Some(format!("{}.{field}", path(operand)?)),
        _ => None,
    }
}

fn bound(expression: &Expression, name: &str) -> Result<u128, ShardSelectorError> {
    let Kind::Literal(Value::String(text)) = &expression.kind else {
        return invalid(format!("{name} must be a string literal (e.g. '0xff')"));
    };
    let quoted = go_quote(text);
    let Some(digits) = text.strip_prefix("0x") else {
        return invalid(format!("{name} must have '0x' prefix, got {quoted}"));
    };
    let wrong = digits.chars().find(|digit| !matches!(digit, '0'..='9' | 'a'..='f'));
    match (digits.len(), wrong, u128::from_str_radix(digits, 16)) {
        (0, ..) => invalid(format!("{name}: hex value is required after '0x'")),
        (length @ 18.., ..) => {
            invalid(format!("{name}: hex value too long ({length} chars, max 17): {}", go_quote(digits)))
        }
        (_, Some(digit), _) => {
            invalid(format!("{name}: invalid hex character {} in {quoted}", go_quote(&digit.to_string())))
        }
        (16, _, Ok(bound)) | (17, _, Ok(bound @ END)) => Ok(bound),
        (17, ..) => invalid(format!("{name}: 17-digit hex value must be '{END:#x}' (2^64), got {quoted}")),
        _ => invalid(format!(
            "{name} must be a 0x-prefixed 16-digit hex value, got {quoted} (did you mean \"0x{digits:0>16}\"?)"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_uid(start: &str, end: &str) -> String {
        format!("shardRange(object.metadata.uid, '{start}', '{end}')")
    }

    #[test]
    fn a_range_holds_its_start_but_not_its_end() {
        // The published FNV-1a hash of "a" is 0xaf63dc4c8601ec8c.
        let selects = |start, end| of_uid(start, end).parse::<ShardSelector>().unwrap().contains("a");
        assert!(selects("0xaf63dc4c8601ec8c", "0xaf63dc4c8601ec8d"));
        assert!(selects("0x0000000000000000", "0x10000000000000000"));
        assert!(!selects("0x0000000000000000", "0xaf63dc4c8601ec8c"));
    }

    #[test]
    fn several_ranges_are_printed_in_canonical_form() {
        let first = of_uid("0x0000000000000000", "0x4000000000000000");
        let last = of_uid("0x8000000000000000", "0x10000000000000000");
        let selector: ShardSelector = format!(" ({first})||{}", last.replace('\'', "\"")).parse().unwrap();
        assert_eq!(selector.to_string(), format!("{first} || {last}"));
        assert!(selector.contains("a"));
    }

    #[test]
    fn a_wrong_selector_is_rejected_with_its_cause() {
        let half = of_uid("0x0000000000000000", "0x8000000000000000");
        for (text, cause) in [
            (format!("{half} && {half}"), "unsupported function \"_&&_\""),
            (format!("{half} || {}", half.replace("uid", "namespace")), "must use the same field"),
            (half.replace("uid", "name"), "unsupported field path \"object.metadata.name\""),
            (of_uid("0x0", "0x8000000000000000"), "did you mean \"0x0000000000000000\"?"),
            (of_uid("0x8000000000000000", "0x8000000000000000"), "must be less than end"),
            (of_uid("0x0000000000000000", "0x20000000000000000"), "17-digit hex value must be"),
            (of_uid("0x+000000000000000", "0x8000000000000000"), "invalid hex character \"+\""),
            ("shardRange(".to_owned(), "CEL parse error"),
            ("true".to_owned(), "expected shardRange() call"),
        ] {
            let error = text.parse::<ShardSelector>().unwrap_err().to_string();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}
