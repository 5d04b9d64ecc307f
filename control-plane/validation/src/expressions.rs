//! Compiles the CEL expressions that admission evaluates: those in policies, and the match conditions of policies and webhooks.
//!
//! Validation uses this module to find errors in them, and admission to run them.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/admission/plugin/cel`.

use std::ops::BitOr;
use std::sync::Arc;

use cel::{AdmissionVariables, Checked, Environment, Program, Type};
use features::Features;

/// The type that a CEL expression must evaluate to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReturnType {
    Anything,
    Bool,
    Text,
    TextOrNull,
    /// The CEL expression must return a list of JSON patch operations, each written `JSONPatch{…}`.
    Patches,
    /// The CEL expression must return an apply configuration, which is written `Object{…}`.
    Configuration,
}

/// Why an expression cannot be used, in upstream's words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompileError {
    /// The CEL expression is invalid. The value is the error message.
    Invalid(String),
    /// The CEL expression could not be turned into a program, because a constant part of it cannot be evaluated.
    Internal(String),
}

impl CompileError {
    pub fn text(&self) -> &str {
        match self {
            CompileError::Invalid(text) | CompileError::Internal(text) => text,
        }
    }
}

/// Records which of the variables that are expensive to compute are read by a set of CEL expressions: the request, the namespace and the
/// authorizer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UsedVariables {
    pub request: bool,
    pub namespace: bool,
    pub authorizer: bool,
}

impl UsedVariables {
    fn of(checked: &Checked<'_>) -> Self {
        Self {
            request: checked.reads("request"),
            namespace: checked.reads("namespaceObject"),
            authorizer: checked.reads("authorizer") || checked.reads("authorizer.requestResource"),
        }
    }
}

impl BitOr for UsedVariables {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self {
            request: self.request || other.request,
            namespace: self.namespace || other.namespace,
            authorizer: self.authorizer || other.authorizer,
        }
    }
}

/// A compiled CEL expression that is ready to run.
#[derive(Debug)]
pub struct CompiledExpression {
    pub program: Program,
    pub reads: UsedVariables,
    kind: Type<'static>,
}

/// A compiler for the CEL expressions of one API object. An expression may define a variable that the later expressions can use.
#[derive(Clone, Debug)]
pub struct ExpressionCompiler {
    /// Whether CEL expressions may use the variable `params`.
    pub params: bool,
    /// Whether CEL expressions may use the variable `authorizer`.
    pub authorizer: bool,
    /// The names and types of the variables that CEL expressions can read as `variables.NAME`, or `None` if they may not use `variables`.
    pub variables: Option<Vec<(Arc<str>, Type<'static>)>>,
    /// The Kubernetes version and feature gates of the cluster.
    pub features: Features,
}

impl ExpressionCompiler {
    /// Creates a compiler for the match conditions of a webhook.
    pub fn of_webhook(features: Features) -> Self {
        Self { params: false, authorizer: true, variables: None, features }
    }

    /// Compiles an expression that must evaluate to the `expected` type.
    ///
    /// # Errors
    ///
    /// Fails if the expression is invalid or has another type.
    pub fn compile(&self, text: &str, expected: ReturnType) -> Result<CompiledExpression, CompileError> {
        let mut environment = Environment::admission(
            AdmissionVariables { params: self.params, authorizer: self.authorizer },
            self.features.version(),
        );
        if let Some(variables) = &self.variables {
            environment = environment.composed(variables);
        }
        if matches!(expected, ReturnType::Patches | ReturnType::Configuration) {
            environment = environment.with_patches();
        }
        let checked = environment.check(text);
        let checked = checked.map_err(|issues| CompileError::Invalid(format!("compilation failed: {issues}")))?;
        let output = checked.output();
        if let Some(name) = unwanted(expected, output) {
            let why = format!("must evaluate to {name} but got {output}");
            return Err(CompileError::Invalid(why));
        }
        let program = checked
            .program()
            .map_err(|error| CompileError::Internal(format!("program instantiation failed: {error}")))?;
        Ok(CompiledExpression { program, reads: UsedVariables::of(&checked), kind: output.named_elsewhere() })
    }

    /// Compiles a variable's expression. Later expressions can refer to it as `variables.NAME`, even if it is invalid.
    ///
    /// # Errors
    ///
    /// Fails if the expression is invalid.
    pub fn compile_variable(&mut self, name: &str, text: &str) -> Result<CompiledExpression, CompileError> {
        let compiled = self.compile(text, ReturnType::Anything);
        let kind = match &compiled {
            Ok(compiled) => compiled.kind.clone(),
            Err(_) => Type::Dyn,
        };
        let variables = self.variables.get_or_insert_default();
        variables.retain(|(known, _)| **known != *name);
        variables.push((name.into(), kind));
        compiled
    }
}

/// Compares a CEL expression's `output` type with the `expected` one. If they do not match, returns the name of the expected type for the
/// error message.
fn unwanted(expected: ReturnType, output: &Type<'_>) -> Option<&'static str> {
    let (fits, name) = match expected {
        ReturnType::Anything => (true, ""),
        ReturnType::Bool => (output.is(&Type::Bool), "bool"),
        ReturnType::Text => (output.is(&Type::String), "string"),
        ReturnType::TextOrNull => {
            let fits = output.is(&Type::String) || output.is(&Type::Null);
            (fits, "one of [string null_type]")
        }
        ReturnType::Patches => {
            let patches = Type::list(Type::json_patch());
            (output.is(&patches), "list(JSONPatch)")
        }
        ReturnType::Configuration => (output.is(&Type::applied("Object")), "Object"),
    };
    (!fits).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(text: &str, expected: ReturnType, expect: &str) {
        let mut expressions =
            ExpressionCompiler { params: false, authorizer: false, variables: None, features: Features::NEWEST };
        let _ = expressions.compile_variable("count", "1 + 1");
        let rejection = expressions.compile(text, expected).err();
        assert_eq!(rejection.as_ref().map_or("", CompileError::text), expect, "{text}");
    }

    #[test]
    fn cel_expression_with_the_wrong_result_type_is_rejected() {
        check("variables.count > 1", ReturnType::Bool, "");
        check("variables.count", ReturnType::Bool, "must evaluate to bool but got int");
        check("null", ReturnType::TextOrNull, "");
        check("1", ReturnType::TextOrNull, "must evaluate to one of [string null_type] but got int");
        check("[JSONPatch{op: 'test'}]", ReturnType::Patches, "");
        check("['x']", ReturnType::Patches, "must evaluate to list(JSONPatch) but got list(string)");
        check("Object{spec: Object.spec{a: 1}}", ReturnType::Configuration, "");
        check(
            "int('x') > 0",
            ReturnType::Bool,
            "program instantiation failed: type conversion error from 'string' to 'int'",
        );
    }

    #[test]
    fn compiler_records_which_variables_an_expression_reads() {
        let reads = |text: &str| {
            let compiled = ExpressionCompiler::of_webhook(Features::NEWEST).compile(text, ReturnType::Bool);
            compiled.expect("compiles").reads
        };
        assert_eq!(reads("object.x == 'request'"), UsedVariables::default());
        assert!(reads("request.name == ''").request);
        assert!(reads("namespaceObject.metadata.name == 'a'").namespace);
        assert!(reads("authorizer.requestResource.check('get').allowed()").authorizer);
        assert!(reads("authorizer.path('/').check('get').allowed()").authorizer);
    }
}
