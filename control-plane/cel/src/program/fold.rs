//! Evaluates the CEL macros that iterate over lists and maps. Each macro costs the same as the comprehension into which upstream expands
//! it.

use super::run::{Interpreter, condition};
use super::{FoldNode, Node};
use crate::ast::FoldKind;
use crate::cost::{NEW_LIST, NEW_MAP};
use crate::error::Error;
use crate::value::{Key, OwnedMap, Value, display, type_name};

type EvalResult<'v> = Result<Value<'v>, Error>;

/// The result that a comprehension has accumulated so far.
enum Accumulator<'v> {
    /// The state of the CEL macros `all` and `exists`. It holds an error from an earlier element, which is discarded if a later element
    /// decides the result.
    Quantifier(Option<Error>),
    Count(u64),
    List(Vec<Value<'v>>),
    Map(OwnedMap<'v>),
}

impl<'v> Interpreter<'_, 'v> {
    pub(super) fn fold(&mut self, node: &'v FoldNode) -> EvalResult<'v> {
        let range = self.run(&node.range)?;
        let mut gathered = match node.kind {
            FoldKind::All | FoldKind::Exists => Accumulator::Quantifier(None),
            FoldKind::ExistsOne => Accumulator::Count(0),
            FoldKind::List | FoldKind::Filter => Accumulator::List(Vec::new()),
            FoldKind::Map | FoldKind::Entries => Accumulator::Map(OwnedMap::new()),
        };
        self.tracker.spend(match gathered {
            Accumulator::List(_) => NEW_LIST + 1,
            Accumulator::Map(_) => NEW_MAP + 1,
            Accumulator::Quantifier(_) | Accumulator::Count(_) => 1,
        })?;
        let decided = match &range {
            Value::List(list) => {
                let mut decided = None;
                for (index, value) in list.iter().enumerate() {
                    decided = self.element(node, Value::Int(index as i64), value?, true, &mut gathered)?;
                    if decided.is_some() {
                        break;
                    }
                }
                decided
            }
            Value::Map(map) => {
                let mut decided = None;
                for key in map.keys() {
                    let value = if node.two { map.get(&key)?.unwrap_or(Value::Null) } else { Value::Null };
                    decided = self.element(node, key, value, false, &mut gathered)?;
                    if decided.is_some() {
                        break;
                    }
                }
                decided
            }
            other => {
                let kind = type_name(other);
                return Err(format!("got '{}', expected iterable type", &*kind).into());
            }
        };
        if let Some(value) = decided {
            return Ok(Value::Bool(value));
        }
        match gathered {
            Accumulator::Quantifier(Some(error)) => Err(error),
            Accumulator::Quantifier(None) => Ok(Value::Bool(node.kind == FoldKind::All)),
            Accumulator::Count(count) => Ok(Value::Bool(count == 1)),
            Accumulator::List(values) => Ok(Value::list(values)),
            Accumulator::Map(entries) => Ok(Value::Map(entries.into())),
        }
    }

    /// Processes one element of a comprehension. Returns the result if it is decided and the remaining elements can be skipped.
    fn element(
        &mut self,
        node: &'v FoldNode,
        key: Value<'v>,
        value: Value<'v>,
        is_list: bool,
        gathered: &mut Accumulator<'v>,
    ) -> Result<Option<bool>, Error> {
        self.tracker.step(4)?;
        let before = self.locals.len();
        if node.two {
            self.locals.push(key.clone());
            self.locals.push(value);
        } else {
            self.locals.push(if is_list { value } else { key.clone() });
        }
        let result = self.gather(node, &key, gathered);
        self.locals.truncate(before);
        result
    }

    fn gather(
        &mut self,
        node: &'v FoldNode,
        key: &Value<'v>,
        gathered: &mut Accumulator<'v>,
    ) -> Result<Option<bool>, Error> {
        if let Some(filter) = &node.filter
            && !condition(self.run(filter))??
        {
            self.tracker.spend(1)?;
            return Ok(None);
        }
        let result = self.run(&node.step);
        match gathered {
            Accumulator::Quantifier(wrong) => {
                let all = node.kind == FoldKind::All;
                self.tracker.spend(if all { 3 } else { 4 })?;
                match condition(result)? {
                    Ok(value) if value != all => return Ok(Some(value)),
                    Ok(_) => {}
                    Err(error) => *wrong = wrong.take().or(Some(error)),
                }
            }
            Accumulator::Count(count) => {
                let counts = condition(result)??;
                self.tracker.spend(1 + u64::from(counts))?;
                *count += u64::from(counts);
            }
            Accumulator::List(values) if node.kind == FoldKind::Filter => {
                let kept = condition(result)??;
                self.tracker.spend(if kept { NEW_LIST + 3 } else { 1 })?;
                if kept {
                    values.push(self.locals.last().expect("the element has a name").clone());
                }
            }
            Accumulator::List(values) => {
                values.push(result?);
                self.tracker.spend(NEW_LIST + 2)?;
            }
            Accumulator::Map(entries) => {
                self.tracker.spend(3)?;
                match (node.kind, result?) {
                    (FoldKind::Entries, Value::Map(new)) => {
                        for key in new.keys() {
                            self.tracker.step(1)?;
                            let value = new.get(&key)?.unwrap_or(Value::Null);
                            insert(entries, &key, value)?;
                        }
                    }
                    (FoldKind::Entries, _) => return Err(Error::no_such_overload()),
                    (_, value) => insert(entries, key, value)?,
                }
            }
        }
        Ok(None)
    }

    /// Evaluates `body` for each item of `list`, and returns the results as the list of keys to sort by.
    pub(super) fn sort_keys(&mut self, list: &Value<'v>, body: &'v Node) -> EvalResult<'v> {
        let Value::List(list) = list else {
            return Err(Error::no_such_overload());
        };
        let mut keys = Vec::with_capacity(list.len());
        for value in list.iter() {
            self.locals.push(value?);
            let key = self.run(body);
            self.locals.pop();
            keys.push(key?);
            self.tracker.spend(NEW_LIST + 2)?;
        }
        Ok(Value::list(keys))
    }
}

fn insert<'v>(entries: &mut OwnedMap<'v>, key: &Value<'v>, value: Value<'v>) -> Result<(), Error> {
    let position = Key::of(key).ok_or("unsupported key type")?;
    if entries.contains_key(&position) {
        let key = display(key)?;
        return Err(format!("insert failed: key {key} already exists").into());
    }
    entries.insert(position, value);
    Ok(())
}
