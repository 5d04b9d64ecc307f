//! Programs: compiled expressions that can run any number of times and on any number of threads.
//!
//! Upstream: `vendor/github.com/google/cel-go/interpreter`.

use std::fmt;
use std::sync::Arc;

use crate::activation::{Activation, Budget, LIMIT_PER_EVALUATION};
use crate::ast::{BindKind, FoldKind};
use crate::checker::Checked;
use crate::cost::CostRule;
use crate::cost_tracker::CostTracker;
use crate::error::Error;
use crate::functions::{Call, Pattern};
use crate::value::Value;

mod fold;
mod plan;
mod run;

use features::KubernetesVersion;
use plan::Patterns;

/// An expression that can be evaluated. It does not change: share it in an `Arc`.
pub struct Program {
    version: KubernetesVersion,
    node: Node,
    pattern_steps: usize,
}

impl fmt::Debug for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Program")
    }
}

/// One node of a compiled program. The variables of macros are resolved to positions on a stack.
enum Node {
    Constant(Value<'static>),
    Variable(Box<str>),
    Local(usize),
    Select(Box<Node>, Box<str>),
    OptionalSelect(Box<Node>, Box<str>),
    Has(Box<Node>, Box<str>),
    Call(Box<CallNode>),
    /// A call that matches a string against a constant regular expression, which was compiled in advance.
    Match(Box<MatchNode>),
    /// A call of `or` or `orValue` on a CEL optional. The second operand is evaluated only if the first has no value.
    Otherwise {
        parts: Box<[Node; 2]>,
        unwrap: bool,
    },
    Conditional(Box<[Node; 3]>),
    Logic {
        all: bool,
        terms: Box<[Node]>,
    },
    List(Box<[(Node, bool)]>),
    /// A CEL map literal. Each entry has a key, a value, and a flag that marks an optional entry (`?key: value`), which is left out if it
    /// has no value.
    Map(Box<[(Node, Node, bool)]>),
    Message(Box<MessageNode>),
    Fold(Box<FoldNode>),
    Bind(Box<BindNode>),
}

struct CallNode {
    call: Call,
    cost_rule: CostRule,
    arguments: Box<[Node]>,
}

struct MatchNode {
    pattern: Pattern,
    compiled: crate::regexp::Regexp,
    /// The extra evaluation steps that this regular expression match is charged for each byte of the text that it searches.
    steps_per_byte: usize,
    arguments: Box<[Node]>,
}

struct MessageNode {
    name: Arc<str>,
    fields: Box<[(Arc<str>, Node, bool)]>,
}

struct FoldNode {
    kind: FoldKind,
    range: Node,
    /// Whether the CEL comprehension macro has two iteration variables: one for the index or key, and one for the value.
    two: bool,
    filter: Option<Node>,
    step: Node,
}

struct BindNode {
    kind: BindKind,
    target: Node,
    body: Node,
}

impl Program {
    /// Returns the cost of compiling this program's regular expressions, in the unit of [`Budget::steps`].
    pub fn pattern_steps(&self) -> u64 {
        self.pattern_steps as u64
    }

    /// Evaluates the expression. What it costs is taken from the budget.
    pub fn evaluate<'v>(&'v self, activation: &Activation<'v>, budget: &mut Budget) -> Result<Value<'v>, Error> {
        self.run(activation, run::stack_address(), budget)
    }

    pub(crate) fn run<'v>(
        &'v self,
        activation: &Activation<'v>,
        base: usize,
        budget: &mut Budget,
    ) -> Result<Value<'v>, Error> {
        let mut machine = run::Interpreter {
            activation,
            locals: Vec::new(),
            base,
            tracker: CostTracker::new(LIMIT_PER_EVALUATION, self.version),
            budget,
        };
        let result = machine.run(&self.node);
        let (cost, steps) = (machine.tracker.cost(), machine.tracker.steps());
        budget.take(cost, steps)?;
        result
    }
}

impl Checked<'_> {
    /// Compiles the expression into a program. Fails if a constant subexpression cannot be evaluated.
    pub fn program(&self) -> Result<Program, Error> {
        plan::plan(&self.expression, self.version, Patterns::Unlimited)
    }

    /// Compiles a DRA device selector into a program. Tenants write these selectors and the scheduler runs them, so the total size of their
    /// regular expressions is limited more strictly than in other expressions.
    pub fn selector_program(&self) -> Result<Program, Error> {
        plan::plan(&self.expression, self.version, Patterns::Limited)
    }
}
