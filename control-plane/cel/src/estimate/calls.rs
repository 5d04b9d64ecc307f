//! Estimates the cost of calls, by each function's cost rule, and the size of their results.

use features::KubernetesVersion;

use super::range::UNKNOWN;
use super::{Elements, Estimator, NodeEstimate, ONE, Range, Step};
use crate::cost::{CostRule, NEW_LIST, PATTERN, READ};
use crate::functions::{Function, Overload};
use crate::types::{LibraryType, Type};

pub(super) struct Call<'a, 'c, 's> {
    pub(super) function: &'static Function,
    pub(super) overload: &'static Overload,
    pub(super) target: Option<&'a NodeEstimate>,
    pub(super) arguments: &'a [NodeEstimate],
    /// The types that the CEL type checker inferred for the call's receiver and arguments. A type may be `dyn` here even though the chosen
    /// overload declares a more specific one.
    pub(super) types: &'a [&'c Type<'s>],
    pub(super) estimator: &'a Estimator<'c, 's>,
}

/// The maximum length of a named format's name.
const MAX_FORMAT_SIZE: u64 = 64;

type Estimate = (Range, Option<Range>);

impl Call<'_, '_, '_> {
    /// Returns the size range of an argument. For a method call, index 0 is the receiver.
    fn size(&self, index: usize) -> Range {
        let mut parts = self.target.into_iter().chain(self.arguments);
        parts.nth(index).map_or(UNKNOWN, NodeEstimate::size_or_unknown)
    }

    fn first_type(&self) -> &Type<'static> {
        self.overload.arguments.first().unwrap_or(&Type::Dyn)
    }

    /// Estimates the cost of a CEL call, excluding the cost of evaluating its arguments, and the size of its result.
    pub(super) fn estimate(&self) -> Estimate {
        let read = |index: usize| self.size(index).scaled(READ);
        match self.function.cost_rule {
            CostRule::Fixed(cost) => (Range::fixed(cost), self.part_of_url()),
            CostRule::Add => self.add(),
            CostRule::Compare => (self.compare(), None),
            CostRule::In if matches!(self.overload.arguments[1], Type::List(_)) => (self.size(1), None),
            CostRule::In => (ONE, None),
            CostRule::ToBytes | CostRule::ToString => self.convert(),
            CostRule::ReadArgument => (read(1), None),
            CostRule::Contains => (read(0) * read(1), None),
            CostRule::Match if !self.overload.is_member => (ONE, None),
            CostRule::Match => self.matched(),
            CostRule::Format => (read(0), None),
            CostRule::Quote => self.quote(),
            CostRule::ReadFirst => {
                let keeps = matches!(self.overload.result, Type::String | Type::Library(LibraryType::Url));
                (read(0), keeps.then(|| self.size(0)))
            }
            CostRule::ReadTwice => (self.size(0).scaled(2.0 * READ), None),
            CostRule::Rewrite => (read(0), Some(self.size(0))),
            CostRule::Replace => (self.size(0).scaled(2.0 * READ), Some(self.replaced())),
            CostRule::Split => self.split(),
            CostRule::Join => self.join(),
            CostRule::Elements => (self.elements(), None),
            CostRule::Selector => {
                let size = self.size(1);
                let requirements = size.scaled(0.5).scaled(50.0);
                (Range::fixed(NEW_LIST) + size.scaled(READ) + requirements, None)
            }
            CostRule::Address if self.overload.is_member => (ONE, None),
            CostRule::Address => (read(0), None),
            CostRule::HoldsAddress | CostRule::HoldsNetwork => (self.holds(), None),
            CostRule::Validate => (read(1).scaled(128.0 * PATTERN), None),
            CostRule::NewList | CostRule::Flatten | CostRule::Pairs => self.list(),
            CostRule::Sets(factor) => ((self.size(0) * self.size(1)).scaled(factor as f64) + ONE, None),
        }
    }

    /// Returns the estimated size of the call's result if the call extracts a part of a URL, and `None` otherwise. Such a part is at most
    /// as long as the URL.
    fn part_of_url(&self) -> Option<Range> {
        let is_part = self.overload.is_member
            && matches!(self.first_type(), Type::Library(LibraryType::Url))
            && self.estimator.checked.version >= KubernetesVersion::V1_37;
        is_part.then(|| Range { min: 0, max: self.size(0).max })
    }

    /// Estimates the cost of a CEL type conversion and the size of its result. The size is estimated only for conversions between strings
    /// and bytes, where it follows from a character having one to four bytes.
    fn convert(&self) -> Estimate {
        let size = self.size(0);
        let converted = match (self.function.cost_rule, self.first_type()) {
            (CostRule::ToBytes, Type::String) => Range { min: size.min, max: size.max.saturating_mul(4) },
            (CostRule::ToString, Type::Bytes) => Range { min: size.min / 4, max: size.max },
            _ => return (ONE, None),
        };
        (size.scaled(READ), Some(converted))
    }

    fn matched(&self) -> Estimate {
        let text = self.size(0);
        let cost = (text + ONE).scaled(READ) * self.size(1).scaled(PATTERN);
        let found = Range { min: 0, max: text.max };
        (cost, (self.function.name != "matches").then_some(found))
    }

    fn quote(&self) -> Estimate {
        let size = self.size(0);
        let quoted = Range { min: size.min, max: size.max.saturating_mul(2) };
        (size.scaled(READ), Some(quoted + Range::fixed(2)))
    }

    fn add(&self) -> Estimate {
        let size = self.size(0) + self.size(1);
        match self.first_type() {
            Type::String | Type::Bytes => (size.scaled(READ), Some(size)),
            Type::List(_) => (ONE, Some(size)),
            _ => (ONE, None),
        }
    }

    /// Estimates the cost of `==` between two values of the same type from Kubernetes' CEL libraries, such as two URLs. Returns `None` for
    /// any other call. That includes `!=`, for which upstream has no such cost rule.
    fn library_equality(&self) -> Option<Range> {
        let ("_==_", [Type::Library(left), Type::Library(right)]) = (self.function.name, self.types) else {
            return None;
        };
        let max = match left {
            _ if left != right => return None,
            LibraryType::Format => MAX_FORMAT_SIZE,
            LibraryType::Url => self.arguments.get(1)?.size.map_or(1, |size| size.max),
            _ => return Some(ONE),
        };
        Some(Range { min: 1, max }.scaled(READ))
    }

    fn compare(&self) -> Range {
        if let Some(cost) = self.library_equality() {
            return cost;
        }
        let equality = matches!(self.function.name, "_==_" | "_!=_");
        if !equality && !matches!(self.first_type(), Type::String | Type::Bytes) {
            return ONE;
        }
        let (a, b) = (self.size(0), self.size(1));
        let max = a.max.min(b.max);
        let min = u64::from(max > 0);
        Range { min, max }.scaled(READ)
    }

    fn replaced(&self) -> Range {
        let (text, old, new) = (self.size(0), self.size(1), self.size(2));
        let parts = |text: u64, old: u64| (text as f64 / old as f64).ceil() as u64;
        // The most: the shortest parts are replaced by the longest text.
        let (most, most_kept) = match old.min {
            0 => (text.max.saturating_add(1), text.max),
            shortest if new.max <= shortest => (0, text.max),
            shortest => (parts(text.max, shortest), 0),
        };
        let (least, least_kept) = match old.max {
            0 => (text.min.saturating_add(1), text.min),
            longest if longest <= new.min => (0, text.min),
            longest => (parts(text.min, longest), 0),
        };
        let kept = Range { min: least_kept, max: most_kept };
        Range { min: least, max: most } * new + kept
    }

    /// Returns the estimated size of one element of the list on which the CEL function is called.
    fn element_size(&self) -> Range {
        let Some(target) = self.target.filter(|target| !target.path.is_empty()) else {
            return UNKNOWN;
        };
        let mut path = target.path.clone();
        path.push(Step::Items);
        self.estimator.size_at(&path).unwrap_or(UNKNOWN)
    }

    /// Estimates the cost of one pass over the elements of the call's receiver, a list. A receiver that is not known to be a list is
    /// treated as a string.
    fn elements(&self) -> Range {
        match self.types.first() {
            Some(Type::List(items)) if matches!(**items, Type::String | Type::Bytes) => {
                self.size(0) * (self.element_size().scaled(READ) + ONE)
            }
            Some(Type::List(_)) => self.size(0),
            _ if self.function.name == "includes" => self.size(0),
            _ => self.size(0).scaled(READ),
        }
    }

    fn split(&self) -> Estimate {
        let limit = self.arguments.get(1).and_then(|limit| limit.number);
        // A negative limit is none, and counts as a huge one.
        let max = limit.map_or(self.size(0).max, i64::cast_unsigned);
        (self.size(0).scaled(2.0 * READ), Some(Range { min: 0, max }))
    }

    fn join(&self) -> Estimate {
        let count = self.size(0);
        let mut size = match self.types.first() {
            Some(Type::List(_)) => count * self.element_size(),
            _ => Range::default(),
        };
        if !self.arguments.is_empty() {
            let between = Range { min: count.min.saturating_sub(1), max: count.max.saturating_sub(1) };
            size = size + self.size(1) * between;
        }
        (size.scaled(READ), Some(size))
    }

    fn holds(&self) -> Range {
        // Addresses have four or sixteen bytes.
        let bytes = Range { min: 4, max: 16 };
        let mut cost = (bytes + bytes).scaled(READ);
        if let CostRule::HoldsNetwork = self.function.cost_rule {
            cost = cost + bytes.scaled(READ) + ONE;
        }
        match self.overload.arguments.last() {
            Some(Type::String) => cost + self.size(1).scaled(READ),
            _ => cost,
        }
    }

    fn list(&self) -> Estimate {
        let size = self.size(0);
        let text = |kind: Option<&Type<'_>>| match kind {
            Some(Type::List(items)) => matches!(**items, Type::String | Type::Bytes),
            _ => false,
        };
        let number = |index: usize| Some(self.arguments.get(index)?.number?.max(0).unsigned_abs());
        let (factor, owned) = match self.function.name {
            "slice" => {
                let end = number(1).unwrap_or(size.max);
                (1.0, Range::fixed(end.wrapping_sub(number(0).unwrap_or(0))))
            }
            "lists.range" => (1.0, Range::fixed(number(0).unwrap_or(u64::MAX))),
            "flatten" if self.arguments.is_empty() => (1.0, size),
            "flatten" => (number(0).unwrap_or(u64::MAX) as f64, size),
            "sort" if text(self.overload.arguments.last()) => (2.0 + READ, size * size),
            "sort" | "distinct" => (2.0, size * size),
            _ => (1.0, size),
        };
        (owned.scaled(factor) + Range::fixed(1 + NEW_LIST), Some(owned))
    }
}

/// Estimates the conditional operator, `condition ? a : b`.
pub(super) fn conditional(arguments: &[NodeEstimate]) -> NodeEstimate {
    let [condition, yes, no] = arguments else {
        return NodeEstimate::default();
    };
    NodeEstimate {
        cost: condition.cost + yes.cost.union(no.cost),
        size: Some(yes.size_or_unknown().union(no.size_or_unknown())),
        elements: Elements::union(yes.elements, no.elements),
        ..NodeEstimate::default()
    }
}

/// Adds details about the result of the CEL call `name` to its cost estimate, `known`. For an index operation (`list[0]`, `map['a']`), it
/// records the result's path in the schema. For a concatenation of lists, it records the sizes of the result's elements.
pub(super) fn locate_result(name: &str, arguments: &[NodeEstimate], matched: &[u8], known: &mut NodeEstimate) {
    let [first, second, ..] = arguments else {
        return;
    };
    match (name, matched) {
        ("_[_]", [0, ..]) => {
            known.path = first.path.clone();
            known.path.push(Step::Items);
        }
        ("_[_]", [1, ..]) => {
            known.path = first.path.clone();
            known.path.push(Step::Values);
        }
        ("_+_", _) => known.elements = Elements::union(first.elements, second.elements),
        _ => return,
    }
    if name == "_[_]" {
        known.size = first.elements.map(|elements| elements.value);
    }
}
