//! Compiles and evaluates the CEL expressions that admission uses: those of policies, and the match conditions of policies and webhooks.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/admission/plugin/cel`.

use api_machinery::ObjectExt;
use cel::{Activation, Budget, Error, ErrorKind, LIMIT_OF_MATCH_CONDITIONS, Program, Value as Evaluated};
use serde_json::Value;
use validation::{CompileError, CompiledExpression, ExpressionCompiler, ReturnType, UsedVariables};

use super::aggregate;

/// The source text of a CEL expression, and the result of compiling it.
pub(super) struct Expression {
    pub text: String,
    pub reads: UsedVariables,
    program: Result<Program, String>,
}

impl Expression {
    pub fn new(expressions: &ExpressionCompiler, text: &str, wanted: ReturnType) -> Self {
        Self::from_compiled(text, expressions.compile(text.trim(), wanted))
    }

    fn from_compiled(text: &str, compiled: Result<CompiledExpression, CompileError>) -> Self {
        let (program, reads) = match compiled {
            Ok(compiled) => (Ok(compiled.program), compiled.reads),
            Err(rejection) => (Err(rejection.text().to_owned()), UsedVariables::default()),
        };
        Self { text: text.to_owned(), reads, program }
    }

    /// Evaluates the expression. The inner error is the expression's own failure, and the outer error means that the cost budget is
    /// exhausted.
    pub fn evaluate<'v>(
        &'v self,
        activation: &Activation<'v>,
        budget: &mut Budget,
    ) -> Result<Result<Evaluated<'v>, String>, Error> {
        let program = match &self.program {
            Ok(program) => program,
            Err(why) => return Ok(Err(format!("compilation error: {why}"))),
        };
        match program.evaluate(activation, budget) {
            Ok(value) => Ok(Ok(value)),
            Err(error) if error.kind() == ErrorKind::Budget => Err(error),
            Err(error) => {
                let text = &self.text;
                Ok(Err(format!("expression '{text}' resulted in error: {error}")))
            }
        }
    }
}

/// The `matchConditions`, which must all hold for a webhook to be called or a policy to be evaluated.
pub(super) struct Conditions {
    expressions: Vec<Expression>,
    pub reads: UsedVariables,
}

impl Conditions {
    pub fn new(conditions: &[Value], expressions: &ExpressionCompiler) -> Self {
        let compile =
            |condition: &Value| Expression::new(expressions, condition.text(&["expression"]), ReturnType::Bool);
        let expressions: Vec<_> = conditions.iter().map(compile).collect();
        Self { reads: reads_of(&expressions), expressions }
    }

    pub fn is_empty(&self) -> bool {
        self.expressions.is_empty()
    }

    /// Returns whether all conditions hold. One false condition gives false, even if others fail to evaluate.
    ///
    /// # Errors
    ///
    /// Fails if no condition is false and one cannot be evaluated.
    pub fn hold<'v>(&'v self, activation: &Activation<'v>) -> Result<bool, String> {
        let mut budget = Budget::new(LIMIT_OF_MATCH_CONDITIONS);
        let mut wrong = Vec::new();
        for condition in &self.expressions {
            match condition.evaluate(activation, &mut budget) {
                Ok(Ok(value)) if value.as_bool() == Some(false) => return Ok(false),
                Ok(Ok(_)) => {}
                Ok(Err(why)) => wrong.push(why),
                Err(error) => return Err(error.to_string()),
            }
        }
        match aggregate(wrong) {
            Some(why) => Err(why),
            None => Ok(true),
        }
    }
}

/// Returns the variables that any of the expressions reads.
pub(super) fn reads_of<'e>(expressions: impl IntoIterator<Item = &'e Expression>) -> UsedVariables {
    let each = expressions.into_iter().map(|expression| expression.reads);
    each.fold(UsedVariables::default(), |all, one| all | one)
}
