//! Compiles a type-checked expression into a program. Constant subexpressions are evaluated here, once.

use features::KubernetesVersion;

use super::{BindNode, CallNode, FoldNode, MatchNode, MessageNode, Node, Program};
use crate::activation::LIMIT_PER_EVALUATION;
use crate::ast::{Expression, Fold, Kind};
use crate::cost_tracker::CostTracker;
use crate::error::Error;
use crate::functions::{Pattern, STEPS_PER_SIZE, compile_pattern, function, is_conversion, type_of_name};
use crate::regexp::Regexp;
use crate::value::{Key, OwnedMap, Value};

/// The maximum cost, in evaluation steps, of compiling all constant regular expressions in one DRA device selector. It corresponds to about
/// 60,000 automaton states. Other CEL expressions do not have this limit.
const PATTERN_STEPS_LIMIT: usize = 1_000_000;
/// Matching a regular expression costs one evaluation step per byte of input for every this many states in its automaton. The cost grows
/// with the number of states, because many of them may be active for each byte.
const STATES_PER_STEP: usize = 16;

/// Whether cost limits apply to the constant regular expressions in a CEL expression. If they do, one limit covers the cost of compiling
/// all of them, and the cost of each match depends on the size of its regular expression.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Patterns {
    Unlimited,
    Limited,
}

pub(super) fn plan(expression: &Expression, version: KubernetesVersion, patterns: Patterns) -> Result<Program, Error> {
    let mut planner = Planner { version, locals: Vec::new(), patterns, pattern_steps: 0 };
    Ok(Program { version, node: planner.plan(expression)?, pattern_steps: planner.pattern_steps })
}

struct Planner<'e> {
    version: KubernetesVersion,
    /// The names of the variables that macros have bound. A name's index here is its value's position on the stack.
    locals: Vec<&'e str>,
    patterns: Patterns,
    pattern_steps: usize,
}

impl<'e> Planner<'e> {
    fn charge_pattern(&mut self, steps: usize) -> Result<(), Error> {
        self.pattern_steps += steps;
        if self.patterns == Patterns::Limited && self.pattern_steps > PATTERN_STEPS_LIMIT {
            return Err("the regular expressions are too large: use fewer, or shorter repeats".into());
        }
        Ok(())
    }

    fn boxed(&mut self, expression: &'e Expression) -> Result<Box<Node>, Error> {
        self.plan(expression).map(Box::new)
    }

    fn all(&mut self, expressions: impl IntoIterator<Item = &'e Expression>) -> Result<Box<[Node]>, Error> {
        expressions.into_iter().map(|part| self.plan(part)).collect()
    }

    fn plan(&mut self, expression: &'e Expression) -> Result<Node, Error> {
        Ok(match &expression.kind {
            Kind::Missing => return Err("the expression is not complete".into()),
            Kind::Literal(value) => Node::Constant(value.clone()),
            Kind::Name(name) => self.name(name),
            Kind::Select { operand, field, optional } => {
                let operand = self.boxed(operand)?;
                if *optional {
                    Node::OptionalSelect(operand, field.as_str().into())
                } else {
                    Node::Select(operand, field.as_str().into())
                }
            }
            Kind::Has { operand, field } => Node::Has(self.boxed(operand)?, field.as_str().into()),
            Kind::Call { function, target, arguments } => self.call(function, target.as_deref(), arguments)?,
            Kind::Logic { all, terms } => Node::Logic { all: *all, terms: self.all(terms)? },
            Kind::List(items) => {
                let items = items.iter().map(|item| Ok((self.plan(&item.value)?, item.optional)));
                list(items.collect::<Result<_, Error>>()?)
            }
            Kind::Map(entries) => {
                let entries =
                    entries.iter().map(|entry| Ok((self.plan(&entry.key)?, self.plan(&entry.value)?, entry.optional)));
                map(entries.collect::<Result<_, Error>>()?)
            }
            Kind::Message { name, fields } => {
                let fields = fields
                    .iter()
                    .map(|field| Ok((field.name.as_str().into(), self.plan(&field.value)?, field.optional)));
                Node::Message(Box::new(MessageNode {
                    name: name.as_str().into(),
                    fields: fields.collect::<Result<_, Error>>()?,
                }))
            }
            Kind::Fold(fold) => self.fold(fold)?,
            Kind::Bind(bind) => {
                let target = self.plan(&bind.target)?;
                // Sorting has the list's items on the stack, one after the other.
                self.locals.push(&bind.name);
                let body = self.plan(&bind.body);
                self.locals.pop();
                Node::Bind(Box::new(BindNode { kind: bind.kind, target, body: body? }))
            }
        })
    }

    fn name(&self, name: &str) -> Node {
        if let Some(position) = self.locals.iter().rposition(|local| *local == name) {
            return Node::Local(position);
        }
        // Type names are values. Variables of the same name hide them, and none of them is named so.
        match type_of_name(name) {
            Some(_) => Node::Constant(Value::Type(name.to_owned().into())),
            None => Node::Variable(name.into()),
        }
    }

    fn fold(&mut self, fold: &'e Fold) -> Result<Node, Error> {
        let range = self.plan(&fold.range)?;
        let before = self.locals.len();
        self.locals.push(&fold.first);
        self.locals.extend(fold.second.as_deref());
        let filter = fold.filter.as_ref().map(|filter| self.plan(filter)).transpose();
        let step = self.plan(&fold.step);
        self.locals.truncate(before);
        Ok(Node::Fold(Box::new(FoldNode {
            kind: fold.kind,
            range,
            two: fold.second.is_some(),
            filter: filter?,
            step: step?,
        })))
    }

    fn call(&mut self, name: &str, target: Option<&'e Expression>, arguments: &'e [Expression]) -> Result<Node, Error> {
        let arguments = self.all(target.into_iter().chain(arguments))?;
        match name {
            "_?_:_" => return Ok(Node::Conditional(fixed(arguments)?)),
            "or" | "orValue" => {
                let parts = fixed(arguments)?;
                let unwrap = name == "orValue";
                return Ok(Node::Otherwise { parts, unwrap });
            }
            _ => {}
        }
        let function = function(name).ok_or_else(Error::no_such_overload)?;
        if let Some(pattern) = Pattern::of(name)
            && let Some(Node::Constant(Value::String(text))) = arguments.get(1)
        {
            self.charge_pattern(Regexp::steps_to_read(text))?;
            let compiled = compile_pattern(text)?;
            self.charge_pattern(compiled.size() * STEPS_PER_SIZE)?;
            let steps_per_byte = match self.patterns {
                Patterns::Limited => compiled.size() / STATES_PER_STEP,
                Patterns::Unlimited => 0,
            };
            return Ok(Node::Match(Box::new(MatchNode { pattern, compiled, steps_per_byte, arguments })));
        }
        if is_conversion(name)
            && let [Node::Constant(value)] = &*arguments
        {
            let mut tracker = CostTracker::new(LIMIT_PER_EVALUATION, self.version);
            return Ok(Node::Constant((function.call)(&mut tracker, std::slice::from_ref(value))?));
        }
        Ok(Node::Call(Box::new(CallNode { call: function.call, cost_rule: function.cost_rule, arguments })))
    }
}

fn fixed<const COUNT: usize>(arguments: Box<[Node]>) -> Result<Box<[Node; COUNT]>, Error> {
    arguments.try_into().map_err(|_| Error::no_such_overload())
}

/// Builds the program node for a list literal. It is a constant node if all its items are constants.
fn list(items: Vec<(Node, bool)>) -> Node {
    let constant = |(node, optional): &(Node, bool)| match node {
        Node::Constant(value) if !optional => Some(value.clone()),
        _ => None,
    };
    match items.iter().map(constant).collect() {
        Some(values) => Node::Constant(Value::list(values)),
        None => Node::List(items.into()),
    }
}

fn map(entries: Vec<(Node, Node, bool)>) -> Node {
    let constant = |entry: &(Node, Node, bool)| match entry {
        (Node::Constant(key), Node::Constant(value), false) => Some((Key::of(key)?, value.clone())),
        _ => None,
    };
    match entries.iter().map(constant).collect::<Option<OwnedMap<'static>>>() {
        Some(entries) => Node::Constant(Value::Map(entries.into())),
        None => Node::Map(entries.into()),
    }
}
