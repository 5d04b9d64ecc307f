//! Runs a program's steps, and counts what they cost.

use std::sync::Arc;

use smallvec::SmallVec;

use super::{BindNode, CallNode, MatchNode, Node};
use crate::activation::{Activation, Budget};
use crate::ast::BindKind;
use crate::cost::{CostRule, NEW_LIST, NEW_MAP, NEW_MESSAGE, cost_rule};
use crate::cost_tracker::CostTracker;
use crate::error::{Error, ErrorKind};
use crate::functions::{function, index, match_pattern, optional_index};
use crate::value::{Key, Message, OwnedMap, Value, depth_around, no_such_key};

/// The maximum stack size of an evaluation in bytes, including the evaluation of the policy variables that it uses. It is half of a
/// thread's stack.
const MAX_STACK: usize = 1 << 20;
/// The maximum nesting depth of values, because comparing and dropping them uses stack too.
const MAX_DEPTH: u32 = 300;

pub(super) struct Interpreter<'a, 'v> {
    pub(super) activation: &'a Activation<'v>,
    pub(super) locals: Vec<Value<'v>>,
    /// The stack address at which the CEL evaluation began. The distance from it is checked to prevent a stack overflow.
    pub(super) base: usize,
    pub(super) tracker: CostTracker,
    pub(super) budget: &'a mut Budget,
}

type EvalResult<'v> = Result<Value<'v>, Error>;

/// Returns the approximate address of the current top of the stack.
#[inline]
pub(super) fn stack_address() -> usize {
    let here = 0_u8;
    std::ptr::from_ref(&here).addr()
}

impl<'v> Interpreter<'_, 'v> {
    pub(super) fn run(&mut self, node: &'v Node) -> EvalResult<'v> {
        let too_deep = || Error::new(ErrorKind::Cost, "the expression is too deep");
        if stack_address().abs_diff(self.base) > MAX_STACK {
            return Err(too_deep());
        }
        let value = self.step(node)?;
        if value.depth() > MAX_DEPTH {
            return Err(too_deep());
        }
        Ok(value)
    }

    fn step(&mut self, node: &'v Node) -> EvalResult<'v> {
        match node {
            Node::Constant(value) => Ok(value.clone()),
            Node::Variable(name) => {
                self.tracker.spend(1)?;
                self.activation.get(name)
            }
            Node::Local(position) => {
                self.tracker.spend(1)?;
                Ok(self.locals[*position].clone())
            }
            Node::Select(operand, field) => {
                let operand = self.run(operand)?;
                self.tracker.spend(1)?;
                self.select(&operand, field)
            }
            Node::OptionalSelect(operand, field) => {
                let operand = self.run(operand)?;
                self.tracker.spend(1)?;
                if let Value::Variables = operand {
                    return if self.activation.has_composed(field) {
                        Ok(Value::optional(Some(self.select(&operand, field)?)))
                    } else {
                        Ok(Value::Optional(None))
                    };
                }
                optional_index(&operand, &Value::text(&**field))
            }
            Node::Has(operand, field) => {
                let operand = self.run(operand)?;
                Ok(Value::Bool(self.has(&operand, field)?))
            }
            Node::Call(call) => self.call(call),
            Node::Match(node) => self.search(node),
            Node::Otherwise { parts, unwrap } => match self.run(&parts[0])? {
                Value::Optional(None) => self.run(&parts[1]),
                Value::Optional(Some(value)) if *unwrap => Ok((*value).clone()),
                value @ Value::Optional(_) => Ok(value),
                _ => Err(Error::no_such_overload()),
            },
            Node::Conditional(parts) => match self.run(&parts[0])? {
                Value::Bool(true) => self.run(&parts[1]),
                Value::Bool(false) => self.run(&parts[2]),
                _ => Err(Error::no_such_overload()),
            },
            Node::Logic { all, terms } => self.logic(*all, terms),
            Node::List(items) => self.list(items),
            Node::Map(entries) => self.map(entries),
            Node::Message(message) => {
                self.tracker.spend(NEW_MESSAGE)?;
                let mut fields = Vec::with_capacity(message.fields.len());
                for (name, value, optional) in &message.fields {
                    if let Some(value) = self.unless_none(value, *optional)? {
                        fields.push((name.clone(), value));
                    }
                }
                Ok(Value::Message(Arc::new(Message {
                    name: message.name.clone(),
                    depth: depth_around(fields.iter().map(|(_, value)| value)),
                    fields,
                })))
            }
            Node::Fold(fold) => self.fold(fold),
            Node::Bind(bind) => self.bind(bind),
        }
    }

    fn select(&mut self, operand: &Value<'v>, field: &'v str) -> EvalResult<'v> {
        match operand {
            Value::Map(map) => map.field(field)?.ok_or_else(|| no_such_key(&Value::text(field))),
            Value::Variables => self.activation.composed(field, self.base, self.budget),
            _ => index(operand, &Value::text(field)),
        }
    }

    fn has(&mut self, operand: &Value<'v>, field: &str) -> Result<bool, Error> {
        Ok(match operand {
            Value::Map(map) => map.field(field)?.is_some(),
            Value::Optional(Some(inner)) => self.has(inner, field)?,
            Value::Variables => self.activation.has_composed(field),
            Value::Message(message) => message.fields.iter().any(|(name, _)| **name == *field),
            _ => false,
        })
    }

    fn all(&mut self, nodes: &'v [Node]) -> Result<SmallVec<[Value<'v>; 2]>, Error> {
        nodes.iter().map(|node| self.run(node)).collect()
    }

    fn search(&mut self, node: &'v MatchNode) -> Result<Value<'v>, Error> {
        let arguments = self.all(&node.arguments)?;
        if let Some(Value::String(text)) = arguments.first() {
            self.tracker.step(text.len() * node.steps_per_byte)?;
        }
        let result = match_pattern(node.pattern, &node.compiled, &arguments, &mut self.tracker)?;
        let cost = cost_rule(CostRule::Match, &arguments, &result, &mut self.tracker)?;
        self.tracker.spend(cost)?;
        Ok(result)
    }

    fn call(&mut self, node: &'v CallNode) -> EvalResult<'v> {
        let arguments = self.all(&node.arguments)?;
        let result = (node.call)(&mut self.tracker, &arguments)?;
        let cost = cost_rule(node.cost_rule, &arguments, &result, &mut self.tracker)?;
        self.tracker.spend(cost)?;
        Ok(result)
    }

    /// Evaluates `&&` or `||`. A term that decides the result overrides errors in other terms, regardless of their order.
    fn logic(&mut self, all: bool, terms: &'v [Node]) -> EvalResult<'v> {
        let mut wrong = None;
        for term in terms {
            match condition(self.run(term))? {
                Ok(value) if value != all => return Ok(Value::Bool(value)),
                Ok(_) => {}
                Err(error) => wrong = wrong.or(Some(error)),
            }
        }
        wrong.map_or(Ok(Value::Bool(all)), Err)
    }

    /// Evaluates an element of a literal. Returns `None` for an optional element, `?element`, that has no value.
    fn unless_none(&mut self, node: &'v Node, optional: bool) -> Result<Option<Value<'v>>, Error> {
        match self.run(node)? {
            Value::Optional(value) if optional => Ok(value.map(|value| (*value).clone())),
            _ if optional => Err("cannot initialize optional entry from non-optional value".into()),
            value => Ok(Some(value)),
        }
    }

    fn list(&mut self, items: &'v [(Node, bool)]) -> EvalResult<'v> {
        self.tracker.spend(NEW_LIST)?;
        let mut values = Vec::with_capacity(items.len());
        for (item, optional) in items {
            values.extend(self.unless_none(item, *optional)?);
        }
        Ok(Value::list(values))
    }

    fn map(&mut self, entries: &'v [(Node, Node, bool)]) -> EvalResult<'v> {
        self.tracker.spend(NEW_MAP)?;
        let mut owned = OwnedMap::with_capacity(entries.len());
        for (key, value, optional) in entries {
            let key = self.run(key)?;
            let value = self.unless_none(value, *optional)?;
            let key = Key::of(&key).ok_or("unsupported key type")?;
            if let Some(value) = value {
                owned.insert(key, value);
            }
        }
        Ok(Value::Map(owned.into()))
    }

    fn bind(&mut self, node: &'v BindNode) -> EvalResult<'v> {
        let target = self.run(&node.target)?;
        self.tracker.spend(NEW_LIST)?;
        if node.kind == BindKind::Sort {
            let keys = self.sort_keys(&target, &node.body)?;
            let sort = function("@sortByAssociatedKeys").expect("it is in the table");
            let arguments = [target, keys];
            let sorted = (sort.call)(&mut self.tracker, &arguments)?;
            let cost = cost_rule(sort.cost_rule, &arguments, &sorted, &mut self.tracker)?;
            self.tracker.spend(cost)?;
            return Ok(sorted);
        }
        let value = match target {
            _ if node.kind == BindKind::Let => target,
            Value::Optional(Some(value)) => (*value).clone(),
            Value::Optional(None) => return Ok(Value::Optional(None)),
            _ => return Err(Error::no_such_overload()),
        };
        self.locals.push(value);
        let body = self.run(&node.body);
        self.locals.pop();
        match node.kind {
            BindKind::Map => Ok(Value::optional(Some(body?))),
            _ => body,
        }
    }
}

/// Converts the result of evaluating a CEL condition to a boolean. The inner error is an ordinary evaluation error, which the caller may
/// ignore if another operand decides the result. The outer error is an exceeded cost limit, which ends the whole evaluation.
pub(super) fn condition(result: EvalResult<'_>) -> Result<Result<bool, Error>, Error> {
    match result {
        Ok(Value::Bool(value)) => Ok(Ok(value)),
        Ok(_) => Ok(Err(Error::no_such_overload())),
        Err(error) if error.kind() == ErrorKind::Evaluation => Ok(Err(error)),
        Err(error) => Err(error),
    }
}
