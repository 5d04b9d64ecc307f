//! The values of variables while an expression runs.
//!
//! Upstream: `vendor/github.com/google/cel-go/interpreter/activation.go`.

use std::cell::{Cell, OnceCell};

use crate::authorization::{Authorization, Authorizer, ResourceTarget};
use crate::error::{Error, ErrorKind};
use crate::program::Program;
use crate::schema::Schema;
use crate::value::{Library, Value, from_json};

/// What one evaluation may cost: some tenth of a second.
pub const LIMIT_PER_EVALUATION: u64 = 1_000_000;
/// What all rules of an object, or all expressions of a policy's binding, may cost together.
pub const LIMIT_PER_OBJECT: u64 = 10_000_000;
/// What the match conditions of one webhook or policy may cost together.
pub const LIMIT_OF_MATCH_CONDITIONS: u64 = 2_500_000;

/// The steps of all evaluations that share a budget: about two seconds. They count the work that upstream's costs leave out.
const STEPS_PER_BUDGET: u64 = 400_000_000;

/// What is left for several evaluations together.
#[derive(Debug)]
pub struct Budget {
    left: u64,
    steps: u64,
}

impl Budget {
    pub fn new(limit: u64) -> Budget {
        Budget {
            left: limit,
            steps: 0,
        }
    }

    pub fn left(&self) -> u64 {
        self.left
    }

    /// The work so far, in steps of some five nanoseconds.
    pub fn steps(&self) -> u64 {
        self.steps
    }

    pub(crate) fn take(&mut self, cost: u64, steps: u64) -> Result<(), Error> {
        self.steps += steps;
        match self
            .left
            .checked_sub(cost)
            .filter(|_| self.steps <= STEPS_PER_BUDGET)
        {
            Some(left) => {
                self.left = left;
                Ok(())
            }
            None => {
                self.left = 0;
                Err(Error::new(
                    ErrorKind::Budget,
                    "validation failed due to running out of cost budget, no further validation rules will be run",
                ))
            }
        }
    }
}

/// Variables and their values.
#[derive(Default)]
pub struct Activation<'v> {
    bindings: Vec<(&'v str, Result<Value<'v>, Error>)>,
    composed: Vec<Composed<'v>>,
}

/// A variable of a policy: an expression that is evaluated when it is first needed, and once.
struct Composed<'v> {
    name: &'v str,
    program: &'v Program,
    value: OnceCell<Result<Value<'v>, Error>>,
    running: Cell<bool>,
}

impl<'v> Activation<'v> {
    pub fn new() -> Activation<'v> {
        Activation::default()
    }

    #[must_use]
    pub fn value(mut self, name: &'v str, value: Value<'v>) -> Activation<'v> {
        self.bindings.push((name, Ok(value)));
        self
    }

    /// JSON, as its schema describes it. Where it is something else, using the variable is an error.
    #[must_use]
    pub fn json(
        mut self,
        name: &'v str,
        json: &'v serde_json::Value,
        schema: Option<&'v dyn Schema>,
    ) -> Activation<'v> {
        self.bindings.push((name, from_json(json, schema)));
        self
    }

    /// `authorizer`, and `authorizer.requestResource` for what the request is about.
    #[must_use]
    pub fn authorizer(
        mut self,
        authorizer: &'v dyn Authorizer,
        resource: ResourceTarget,
    ) -> Activation<'v> {
        let value = |question| {
            Ok(Value::Library(Library::Authorization(std::sync::Arc::new(
                question,
            ))))
        };
        let resource = Authorization::of_resource(authorizer, resource);
        self.bindings
            .push(("authorizer", value(Authorization::new(authorizer))));
        self.bindings
            .push(("authorizer.requestResource", value(resource)));
        self
    }

    /// `variables`: each is evaluated when it is first used, with the variables of this activation.
    #[must_use]
    pub fn variables(
        mut self,
        programs: impl IntoIterator<Item = (&'v str, &'v Program)>,
    ) -> Activation<'v> {
        self.composed = programs
            .into_iter()
            .map(|(name, program)| Composed {
                name,
                program,
                value: OnceCell::new(),
                running: Cell::new(false),
            })
            .collect();
        self.bindings.push(("variables", Ok(Value::Variables)));
        self
    }

    pub(crate) fn get(&self, name: &str) -> Result<Value<'v>, Error> {
        match self.bindings.iter().find(|(bound, _)| *bound == name) {
            Some((_, value)) => value.clone(),
            None => Err(format!("no such attribute(s): {name}").into()),
        }
    }

    pub(crate) fn has_composed(&self, name: &str) -> bool {
        self.composed.iter().any(|variable| variable.name == name)
    }

    /// A variable of the policy. `base` is where the stack was when the first evaluation began.
    pub(crate) fn composed(
        &self,
        name: &str,
        base: usize,
        budget: &mut Budget,
    ) -> Result<Value<'v>, Error> {
        let found = self.composed.iter().find(|variable| variable.name == name);
        let Some(variable) = found.filter(|variable| !variable.running.get()) else {
            return Err(format!("no such key: {name}").into());
        };
        if let Some(value) = variable.value.get() {
            return value.clone();
        }
        variable.running.set(true);
        let value = variable.program.run(self, base, budget);
        variable.running.set(false);
        let value = value.map_err(|error| match error.kind() {
            ErrorKind::Budget => error,
            _ => {
                let name = api_machinery::go_quote(name);
                format!("composited variable {name} fails to evaluate: {error}").into()
            }
        });
        variable.value.get_or_init(|| value).clone()
    }
}
