//! The runtime cost of calls. The costs are upstream's, because they decide which expressions are stopped.
//!
//! `estimate` computes the same costs statically.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/cel/library/cost.go`.

use crate::cost_tracker::CostTracker;
use crate::error::Error;
use crate::value::{Library, Value};

/// The cost of reading or writing one character: ten characters cost one unit.
pub(crate) const READ: f64 = 0.1;
/// The CEL cost factor for the length of a regular expression: every four characters of the pattern count as one unit.
pub(crate) const PATTERN: f64 = 0.25;
pub(crate) const NEW_LIST: u64 = 10;
pub(crate) const NEW_MAP: u64 = 30;
pub(crate) const NEW_MESSAGE: u64 = 40;

/// How a function's cost is computed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CostRule {
    Fixed(u64),
    Add,
    /// The cost of comparison operators such as `==` and `<`.
    Compare,
    In,
    ToBytes,
    ToString,
    /// The cost of a CEL string function that reads only as much text as its argument holds, such as `startsWith` and `endsWith`.
    ReadArgument,
    Contains,
    Match,
    Format,
    Quote,
    /// The cost of a call is that of traversing its first argument once, and so is proportional to the size of that argument.
    ReadFirst,
    ReadTwice,
    /// The cost of reading the receiver string and producing one of the same length.
    Rewrite,
    Replace,
    Split,
    Join,
    /// The cost of a CEL function that visits every element of a collection.
    Elements,
    Selector,
    Address,
    HoldsAddress,
    HoldsNetwork,
    Validate,
    /// The cost of building a new list.
    NewList,
    Flatten,
    /// The cost rule for a function that compares every element of a list with every other element. The cost grows with the square of the
    /// list's length.
    Pairs,
    Sets(u64),
}

impl CostRule {
    pub(crate) const ONE: CostRule = CostRule::Fixed(1);
}

fn read(size: u64, factor: f64) -> u64 {
    (size as f64 * factor).ceil() as u64
}

/// Returns the cost of matching a regular expression of length `pattern` against a text of length `text`.
fn matching(text: u64, pattern: u64) -> u64 {
    read(text + 1, READ).saturating_mul(read(pattern, PATTERN))
}

fn is_text(value: &Value<'_>) -> bool {
    matches!(value, Value::String(_) | Value::Bytes(_))
}

/// Returns the actual cost of a completed call.
pub(crate) fn cost_rule(
    cost_rule: CostRule,
    arguments: &[Value<'_>],
    result: &Value<'_>,
    tracker: &mut CostTracker,
) -> Result<u64, Error> {
    if let CostRule::Fixed(cost) = cost_rule {
        return Ok(cost);
    }
    // Texts are counted in characters.
    for text in arguments.iter().filter_map(Value::as_str) {
        tracker.step(text.len() / 32)?;
    }
    let size = |index: usize| arguments.get(index).map_or(0, Value::size);
    Ok(match cost_rule {
        CostRule::Fixed(cost) => cost,
        CostRule::Add if is_text(result) => read(size(0) + size(1), READ),
        CostRule::Add => 1,
        CostRule::Compare => match arguments.first() {
            Some(Value::Library(_)) => 1,
            _ => read(size(0).min(size(1)), READ),
        },
        CostRule::In => match arguments.get(1) {
            Some(Value::List(list)) => list.len() as u64,
            _ => 1,
        },
        CostRule::ToBytes | CostRule::ToString if !arguments.first().is_some_and(is_text) => 1,
        CostRule::ToBytes
        | CostRule::ToString
        | CostRule::ReadArgument
        | CostRule::Format
        | CostRule::Quote
        | CostRule::ReadFirst
        | CostRule::Rewrite => read(size(0), READ),
        CostRule::ReadTwice | CostRule::Replace | CostRule::Split => read(size(0), 2.0 * READ),
        CostRule::Join => read(result.size(), 2.0 * READ),
        CostRule::Contains => read(size(0), READ).saturating_mul(read(size(1), READ)),
        CostRule::Match => matching(size(0), size(1)),
        CostRule::Elements => arguments.first().map_or(Ok(0), |value| traversal(value, tracker))?,
        CostRule::Selector => 10 + read(size(1), READ) + read(read(size(1), 0.5), 50.0),
        CostRule::Address if matches!(arguments, [Value::Library(_)]) => 1,
        CostRule::Address => read(size(0), READ),
        CostRule::HoldsAddress => holding(arguments),
        CostRule::HoldsNetwork => holding(arguments) + read(size(0), READ) + 1,
        CostRule::Validate => match arguments.first() {
            Some(Value::Library(Library::Format(format))) => matching(size(1), format.pattern_length),
            _ => 1,
        },
        CostRule::NewList => result.size() + 1 + NEW_LIST,
        CostRule::Flatten => {
            let depth = match arguments.get(1) {
                Some(Value::Int(depth)) => depth.unsigned_abs(),
                _ => 1,
            };
            let looked_at = size(0).saturating_mul(depth);
            looked_at.saturating_add(1 + NEW_LIST)
        }
        CostRule::Pairs => arguments.last().map_or(Ok(0), pairs)?,
        CostRule::Sets(factor) => {
            let compared = size(0).saturating_mul(size(1));
            compared.saturating_mul(factor).saturating_add(1)
        }
    })
}

/// Returns the cost of checking whether a CIDR contains an address.
fn holding(arguments: &[Value<'_>]) -> u64 {
    let [network, part] = arguments else {
        return 0;
    };
    let parsed = match part {
        Value::String(text) => read(text.len() as u64, READ),
        _ => 0,
    };
    read(network.size() * 2, READ) + parsed
}

/// Returns the cost of comparing every element of a list with every other.
fn pairs(list: &Value<'_>) -> Result<u64, Error> {
    let first = match list {
        Value::List(list) => list.get(0).transpose()?,
        _ => None,
    };
    let factor = if first.as_ref().is_some_and(is_text) { 2.0 + READ } else { 2.0 };
    let pairs = list.size().saturating_pow(2);
    Ok(((pairs as f64 * factor) as u64).saturating_add(1 + NEW_LIST))
}

/// Returns the cost of traversing everything that a value contains.
fn traversal(value: &Value<'_>, tracker: &mut CostTracker) -> Result<u64, Error> {
    tracker.step(1)?;
    Ok(match value {
        Value::String(text) => (text.len() as f64 * READ) as u64,
        Value::Bytes(bytes) => (bytes.len() as f64 * READ) as u64,
        Value::List(list) => {
            let mut cost = 0;
            for value in list.iter() {
                cost += traversal(&value?, tracker)?;
            }
            cost
        }
        Value::Map(map) => {
            let mut cost = 0;
            for key in map.keys() {
                cost += traversal(&key, tracker)?;
                if let Some(value) = map.get(&key)? {
                    cost += traversal(&value, tracker)?;
                }
            }
            cost
        }
        _ => 1,
    })
}
