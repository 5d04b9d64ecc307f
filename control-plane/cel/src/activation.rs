//! The values of variables while an expression runs.
//!
//! Upstream: `vendor/github.com/google/cel-go/interpreter/activation.go`.

use std::cell::{Cell, OnceCell};

use crate::authorization::{Authorization, Authorizer, ResourceTarget};
use crate::error::{Error, ErrorKind};
use crate::program::Program;
use crate::schema::Schema;
use crate::value::{Library, Value, from_json};

/// The cost limit of one evaluation, which corresponds to about a tenth of a second.
pub const LIMIT_PER_EVALUATION: u64 = 1_000_000;
/// The limit on the total CEL cost of all validation rules that run on one object, or of all expressions that run for one binding of an
/// admission policy.
pub const LIMIT_PER_OBJECT: u64 = 10_000_000;
/// The total cost limit of the match conditions of one webhook or policy.
pub const LIMIT_OF_MATCH_CONDITIONS: u64 = 2_500_000;

/// The limit on the steps of all CEL evaluations that share a budget, which corresponds to about two seconds. A step is a unit of the
/// evaluation work that upstream's cost model does not count.
const STEPS_PER_BUDGET: u64 = 400_000_000;

/// The remaining cost budget that several evaluations share.
#[derive(Debug)]
pub struct Budget {
    left: u64,
    steps: u64,
}

impl Budget {
    pub fn new(limit: u64) -> Budget {
        Budget { left: limit, steps: 0 }
    }

    pub fn left(&self) -> u64 {
        self.left
    }

    /// Returns the work done so far under this budget, in steps of about five nanoseconds.
    pub fn steps(&self) -> u64 {
        self.steps
    }

    pub(crate) fn take(&mut self, cost: u64, steps: u64) -> Result<(), Error> {
        self.steps += steps;
        match self.left.checked_sub(cost).filter(|_| self.steps <= STEPS_PER_BUDGET) {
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

/// The variables of a CEL evaluation, and their values.
#[derive(Default)]
pub struct Activation<'v> {
    bindings: Vec<(&'v str, Result<Value<'v>, Error>)>,
    composed: Vec<Composed<'v>>,
}

/// A variable of a policy: an expression that is evaluated lazily and at most once.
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

    /// Adds a variable whose value is `json`, typed by `schema`. If the JSON does not match the schema, using the variable is an error.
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

    /// Adds the variable `authorizer`, and `authorizer.requestResource` for the request's resource.
    #[must_use]
    pub fn authorizer(mut self, authorizer: &'v dyn Authorizer, resource: ResourceTarget) -> Activation<'v> {
        let value = |question| Ok(Value::Library(Library::Authorization(std::sync::Arc::new(question))));
        let resource = Authorization::of_resource(authorizer, resource);
        self.bindings.push(("authorizer", value(Authorization::new(authorizer))));
        self.bindings.push(("authorizer.requestResource", value(resource)));
        self
    }

    /// Adds a policy's `variables`. Each is evaluated on first use, with the variables of this activation.
    #[must_use]
    pub fn variables(mut self, programs: impl IntoIterator<Item = (&'v str, &'v Program)>) -> Activation<'v> {
        self.composed = programs
            .into_iter()
            .map(|(name, program)| Composed { name, program, value: OnceCell::new(), running: Cell::new(false) })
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

    /// Returns the value of a policy's variable, evaluating it on first use. `base` is the stack address at which the outermost evaluation
    /// began.
    pub(crate) fn composed(&self, name: &str, base: usize, budget: &mut Budget) -> Result<Value<'v>, Error> {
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
