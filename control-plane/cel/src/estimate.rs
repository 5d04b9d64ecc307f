//! Estimates an expression's worst-case cost before it runs, from the sizes that schemas allow.
//!
//! The API server rejects rules that could cost too much, so these costs are part of the API. They match upstream's, even where those are
//! odd. A macro costs as much as upstream's expansion of it.
//!
//! Upstream: `vendor/github.com/google/cel-go/checker/cost.go`.

use crate::ast::{Bind, BindKind, Expression, Fold, FoldKind, Kind};
use crate::checker::Checked;
use crate::cost::{NEW_LIST, NEW_MAP, NEW_MESSAGE};
use crate::functions::function;
use crate::schema::Schema;
use crate::types::Type;
use crate::value::Value;

mod calls;
mod range;
mod sizes;

pub use range::Range;
use range::UNKNOWN;
use sizes::{Path, Step, largest};

/// The static estimate for one node of an expression.
#[derive(Clone, Debug, Default)]
struct NodeEstimate {
    cost: Range,
    /// The estimated minimum and maximum size of the CEL expression's value, if that is a string, a list or a map.
    size: Option<Range>,
    elements: Option<Elements>,
    path: Path,
    /// The value, if the node is an integer literal.
    number: Option<i64>,
}

/// The size ranges of the elements of a list or a map.
#[derive(Clone, Copy, Debug)]
struct Elements {
    is_list: bool,
    key: Range,
    value: Range,
}

impl Elements {
    fn union(one: Option<Elements>, other: Option<Elements>) -> Option<Elements> {
        let (one, other) = (one?, other?);
        Some(Elements { is_list: one.is_list, key: one.key.union(other.key), value: one.value.union(other.value) })
    }
}

/// A local variable that an expression binds.
struct Local<'c> {
    name: &'c str,
    size: Option<Range>,
    elements: Option<Elements>,
    path: Path,
}

struct Estimator<'c, 's> {
    checked: &'c Checked<'s>,
    root: Option<&'s dyn Schema>,
    locals: Vec<Local<'c>>,
}

/// Estimates the cost range of a type-checked expression.
pub(crate) fn estimate<'s>(checked: &Checked<'s>, root: Option<&'s dyn Schema>) -> Range {
    let mut estimator = Estimator { checked, root, locals: Vec::new() };
    estimator.visit(&checked.expression).cost
}

const ONE: Range = Range::fixed(1);

fn known_list(items: &[NodeEstimate]) -> NodeEstimate {
    let costs = items.iter().map(|item| item.cost);
    NodeEstimate {
        cost: costs.fold(Range::fixed(NEW_LIST), |sum, cost| sum + cost),
        size: Some(Range::fixed(items.len() as u64)),
        elements: Some(Elements {
            is_list: true,
            key: ONE,
            value: Range::around(items.iter().map(NodeEstimate::size_or_unknown)),
        }),
        ..NodeEstimate::default()
    }
}

fn known_map(keys: &[NodeEstimate], values: &[NodeEstimate]) -> NodeEstimate {
    let costs = keys.iter().chain(values).map(|part| part.cost);
    NodeEstimate {
        cost: costs.fold(Range::fixed(NEW_MAP), |sum, cost| sum + cost),
        size: Some(Range::fixed(keys.len() as u64)),
        elements: Some(Elements {
            is_list: false,
            key: Range::around(keys.iter().map(NodeEstimate::size_or_unknown)),
            value: Range::around(values.iter().map(NodeEstimate::size_or_unknown)),
        }),
        ..NodeEstimate::default()
    }
}

impl<'c, 's> Estimator<'c, 's> {
    fn kind_of(&self, expression: &Expression) -> &'c Type<'s> {
        self.checked.kind_of(expression.id)
    }

    /// Fills in an estimate's unknown size from the schema, or else from the expression's type.
    fn sized(&self, expression: &Expression, mut known: NodeEstimate) -> NodeEstimate {
        if known.size.is_none() {
            known.size = self.size_at(&known.path);
        }
        if known.size.is_none() && is_scalar(self.kind_of(expression)) {
            known.size = Some(ONE);
        }
        known
    }

    fn size_at(&self, path: &Path) -> Option<Range> {
        let most = largest(self.root?, path.split_first()?.1, self.checked.version)?;
        Some(Range { min: 0, max: most })
    }

    fn visit(&mut self, expression: &'c Expression) -> NodeEstimate {
        let known = match &expression.kind {
            Kind::Missing => NodeEstimate::default(),
            Kind::Literal(value) => NodeEstimate {
                size: Some(Range::fixed(value.size())),
                number: match value {
                    Value::Int(number) => Some(*number),
                    _ => None,
                },
                ..NodeEstimate::default()
            },
            Kind::Name(name) => return self.visit_name(expression, name),
            Kind::Select { operand, field, optional } => self.visit_select(operand, field, *optional),
            Kind::Has { operand, .. } => NodeEstimate { cost: self.visit(operand).cost, ..NodeEstimate::default() },
            Kind::Call { function: name, target, arguments } => {
                let parts = target.as_deref().into_iter().chain(arguments);
                let types: Vec<_> = parts.map(|part| self.kind_of(part)).collect();
                let target = target.as_deref().map(|target| self.visit(target));
                let arguments: Vec<_> = arguments.iter().map(|part| self.visit(part)).collect();
                self.call(expression, name, target, arguments, &types)
            }
            Kind::Logic { terms, .. } => {
                let costs = terms.iter().map(|term| self.visit(term).cost);
                let cost = costs.reduce(|sum, cost| Range { min: sum.min, max: sum.max.saturating_add(cost.max) });
                NodeEstimate { cost: cost.unwrap_or_default(), ..NodeEstimate::default() }
            }
            Kind::List(items) => {
                let items: Vec<_> = items.iter().map(|item| self.visit(&item.value)).collect();
                known_list(&items)
            }
            Kind::Map(entries) => {
                let keys: Vec<_> = entries.iter().map(|entry| self.visit(&entry.key)).collect();
                let values = entries.iter().map(|entry| self.visit(&entry.value));
                known_map(&keys, &values.collect::<Vec<_>>())
            }
            Kind::Message { fields, .. } => {
                let costs = fields.iter().map(|field| self.visit(&field.value).cost);
                NodeEstimate {
                    cost: costs.fold(Range::fixed(NEW_MESSAGE), |sum, cost| sum + cost),
                    ..NodeEstimate::default()
                }
            }
            Kind::Fold(fold) => self.visit_fold(fold),
            Kind::Bind(bind) => self.visit_bind(bind),
        };
        self.sized(expression, known)
    }

    fn visit_name(&self, expression: &Expression, name: &str) -> NodeEstimate {
        let local = self.locals.iter().rev().find(|local| local.name == name);
        let known = NodeEstimate {
            cost: ONE,
            path: match local {
                Some(local) => local.path.clone(),
                None => vec![Step::Name(name.to_owned())],
            },
            elements: local.and_then(|local| local.elements),
            ..NodeEstimate::default()
        };
        let mut known = self.sized(expression, known);
        if known.size.is_none() {
            known.size = local.and_then(|local| local.size);
        }
        known
    }

    fn visit_select(&mut self, operand: &'c Expression, field: &str, optional: bool) -> NodeEstimate {
        let known = self.visit(operand);
        if optional {
            return NodeEstimate { cost: known.cost + ONE, ..NodeEstimate::default() };
        }
        let has_cost = match self.kind_of(operand) {
            Type::Map(_) | Type::Object(_) | Type::Parameter(_) => true,
            Type::Library(library) => library.is_message(),
            _ => false,
        };
        let mut path = known.path;
        path.push(Step::Name(field.to_owned()));
        NodeEstimate { cost: known.cost + Range::fixed(has_cost.into()), path, ..NodeEstimate::default() }
    }

    fn visit_fold(&mut self, fold: &'c Fold) -> NodeEstimate {
        let range = self.visit(&fold.range);
        let pushed = self.push_elements(fold, &range);
        let filter = fold.filter.as_ref().map(|filter| self.visit(filter).cost);
        let step = self.visit(&fold.step);
        let first = &self.locals[self.locals.len() - pushed];
        let first_size = self.size_at(&first.path).or(first.size);
        self.locals.truncate(self.locals.len() - pushed);

        // Upstream's accumulator costs one wherever it is named.
        let kept = |cost: Range| match filter {
            Some(filter) => filter + cost.union(ONE),
            None => cost,
        };
        let (start, each, end) = match fold.kind {
            FoldKind::All => (0, Range::fixed(3) + up_to(step.cost), 1),
            FoldKind::Exists => (0, Range::fixed(4) + up_to(step.cost), 1),
            FoldKind::ExistsOne => (0, step.cost + Range { min: 1, max: 2 }, 2),
            FoldKind::List => (NEW_LIST, kept(step.cost + Range::fixed(NEW_LIST + 2)), 1),
            FoldKind::Filter => (NEW_LIST, step.cost + Range { min: 1, max: NEW_LIST + 3 }, 1),
            FoldKind::Map => (NEW_MAP, kept(step.cost + Range::fixed(3)), 1),
            FoldKind::Entries => (NEW_MAP, kept(step.cost + Range::fixed(2)), 1),
        };
        let count = range.size_or_unknown();
        let element = match fold.kind {
            FoldKind::List => Some(step.size_or_unknown()),
            // The elements themselves.
            FoldKind::Filter => Some(first_size.unwrap_or(match self.kind_of(&fold.range) {
                Type::List(items) if is_scalar(items) => ONE,
                _ => UNKNOWN,
            })),
            _ => None,
        };
        NodeEstimate {
            cost: range.cost + Range::fixed(start + end) + count * each,
            size: Some(match fold.kind {
                FoldKind::All | FoldKind::Exists | FoldKind::ExistsOne => ONE,
                _ => count,
            }),
            elements: element.map(|element| Elements {
                is_list: true,
                key: ONE,
                value: Range { min: 0, max: element.max },
            }),
            ..NodeEstimate::default()
        }
    }

    /// Binds the iteration variables of a comprehension as locals, and returns their number.
    fn push_elements(&mut self, fold: &'c Fold, range: &NodeEstimate) -> usize {
        let is_list = match range.elements {
            Some(elements) => elements.is_list,
            None => matches!(self.kind_of(&fold.range), Type::List(_)),
        };
        let local = |name, step, size| {
            let mut path = range.path.clone();
            path.push(step);
            Local { name, size, elements: None, path }
        };
        let key = range.elements.map(|elements| elements.key);
        let value = range.elements.map(|elements| elements.value);
        let (keys, values) = if is_list { (Step::Indices, Step::Items) } else { (Step::Keys, Step::Values) };
        match &fold.second {
            Some(second) => {
                self.locals.push(local(&fold.first, keys, key));
                self.locals.push(local(second, values, value));
                2
            }
            None if is_list => {
                self.locals.push(local(&fold.first, values, value));
                1
            }
            None => {
                self.locals.push(local(&fold.first, keys, key));
                1
            }
        }
    }

    fn visit_bind(&mut self, bind: &'c Bind) -> NodeEstimate {
        let target = self.visit(&bind.target);
        if bind.kind == BindKind::Sort {
            return self.visit_sort(bind, target);
        }
        if bind.kind == BindKind::Let {
            return self.visit_let(bind, target);
        }
        self.locals.push(Local { name: &bind.name, size: None, elements: None, path: Path::new() });
        let body = self.visit(&bind.body);
        self.locals.pop();
        // The target is asked for its value, which costs as much again as asking whether it has one.
        let wrapped = u64::from(bind.kind == BindKind::Map);
        let present = target.cost + body.cost + Range::fixed(NEW_LIST + 1 + wrapped);
        NodeEstimate { cost: target.cost + ONE + present.union(ONE), ..NodeEstimate::default() }
    }

    fn visit_let(&mut self, bind: &'c Bind, target: NodeEstimate) -> NodeEstimate {
        self.locals.push(Local { name: &bind.name, size: target.size, elements: target.elements, path: target.path });
        let body = self.visit(&bind.body);
        self.locals.pop();
        NodeEstimate {
            cost: target.cost + body.cost + Range::fixed(NEW_LIST),
            size: body.size,
            elements: body.elements,
            ..NodeEstimate::default()
        }
    }

    fn visit_sort(&mut self, bind: &'c Bind, target: NodeEstimate) -> NodeEstimate {
        let mut path = target.path.clone();
        path.push(Step::Items);
        self.locals.push(Local {
            name: &bind.name,
            size: target.elements.map(|elements| elements.value),
            elements: None,
            path,
        });
        let key = self.visit(&bind.body);
        self.locals.pop();
        let count = target.size_or_unknown();
        let keys = Range::fixed(NEW_LIST + 2) + count * (key.cost + Range::fixed(NEW_LIST + 2));
        let is_text = matches!(self.kind_of(&bind.body), Type::String | Type::Bytes);
        let pairs = (count * count).scaled(if is_text { 2.1 } else { 2.0 });
        NodeEstimate {
            cost: target.cost + keys + pairs + Range::fixed(NEW_LIST + 1 + NEW_LIST + 1),
            // Upstream takes the number of comparisons for the size of a sorted list.
            size: Some(count * count),
            ..NodeEstimate::default()
        }
    }

    /// Estimates the cost of a CEL function call. The resulting range covers the costs of all overloads that match the argument types.
    fn call(
        &mut self,
        expression: &Expression,
        name: &str,
        target: Option<NodeEstimate>,
        arguments: Vec<NodeEstimate>,
        types: &[&'c Type<'s>],
    ) -> NodeEstimate {
        if name == "dyn"
            && let [argument] = &arguments[..]
        {
            return NodeEstimate {
                cost: argument.cost + ONE,
                size: argument.size,
                elements: argument.elements,
                ..NodeEstimate::default()
            };
        }
        let Some(function) = function(name) else {
            return calls::conditional(&arguments);
        };
        let matched = self.checked.overloads_of(expression.id);
        let mut known = NodeEstimate::default();
        let mut cost: Option<Range> = None;
        for overload in matched.iter().map(|index| &function.overloads[usize::from(*index)]) {
            let call = calls::Call {
                function,
                overload,
                target: target.as_ref(),
                arguments: &arguments,
                types,
                estimator: &*self,
            };
            let (own, size) = call.estimate();
            cost = Some(cost.map_or(own, |cost| cost.union(own)));
            known.size = match (known.size, size) {
                (Some(one), Some(other)) => Some(one.union(other)),
                (one, other) => one.or(other),
            };
        }
        calls::locate_result(name, &arguments, matched, &mut known);
        let parts = target.iter().chain(&arguments);
        known.cost = parts.fold(cost.unwrap_or_default(), |sum, part| sum + part.cost);
        known
    }
}

/// Lowers the minimum of an estimated CEL cost to zero. This is used for an operand that short-circuit evaluation may skip.
fn up_to(cost: Range) -> Range {
    Range { min: 0, max: cost.max }
}

impl NodeEstimate {
    fn size_or_unknown(&self) -> Range {
        self.size.unwrap_or(UNKNOWN)
    }
}

/// Returns whether the type is a scalar, so that all its values count as size 1 in cost estimates.
fn is_scalar(kind: &Type<'_>) -> bool {
    match kind {
        Type::Bool | Type::Int | Type::Uint | Type::Double | Type::Duration | Type::Timestamp => true,
        Type::Optional(inner) => is_scalar(inner),
        _ => false,
    }
}
