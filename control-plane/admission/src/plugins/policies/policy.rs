//! An admission policy in compiled form, with its CEL expressions ready to be evaluated.

use api_machinery::ObjectExt;
use cel::{Activation, Program};
use features::Features;
use serde_json::Value;
use validation::{ExpressionCompiler, ReturnType, UsedVariables};

use super::params::ParamKind;
use crate::plugins::activation::ActivationSource;
use crate::plugins::expression::{Conditions, Expression, reads_of};
use crate::plugins::matching::MatchResources;

pub(super) struct Validation {
    pub test: Expression,
    pub message: String,
    pub message_expression: Option<Expression>,
    /// The status reason with which a failed validation is reported, or empty for the default reason.
    pub reason: String,
}

pub(super) struct AuditAnnotation {
    pub key: String,
    pub value: Expression,
}

/// How a mutating policy applies the result of a CEL expression to the object: as a JSON Patch, or as an apply configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Patch,
    Configuration,
}

pub(super) struct Policy {
    pub name: String,
    pub criteria: MatchResources,
    pub conditions: Conditions,
    /// Whether the policy has `failurePolicy: Ignore`.
    pub ignores_failures: bool,
    pub params: Option<ParamKind>,
    variables: Vec<(String, Program)>,
    pub validations: Vec<Validation>,
    pub annotations: Vec<AuditAnnotation>,
    pub mutations: Vec<(Change, Expression)>,
    /// Whether the policy has `reinvocationPolicy: IfNeeded`.
    pub is_asked_again: bool,
    /// The variables that the policy's expressions read, apart from its match conditions.
    pub reads: UsedVariables,
}

impl Policy {
    pub fn new(object: &Value, features: Features) -> Self {
        let spec = &object["spec"];
        let params = spec.field(&["paramKind"]).map(ParamKind::new);
        let mut expressions =
            ExpressionCompiler { params: params.is_some(), authorizer: true, variables: None, features };
        let conditions = Conditions::new(spec.list(&["matchConditions"]), &expressions);
        let (mut variables, mut reads) = (Vec::new(), UsedVariables::default());
        for variable in spec.list(&["variables"]) {
            let name = variable.text(&["name"]);
            let text = variable.text(&["expression"]);
            if let Ok(compiled) = expressions.compile_variable(name, text) {
                reads = reads | compiled.reads;
                variables.push((name.to_owned(), compiled.program));
            }
        }
        let validations = validations(spec, &expressions);
        let annotations = annotations(spec, &expressions);
        let mutations = mutations(spec, &expressions);
        let messages = validations.iter().flat_map(|v| &v.message_expression);
        let all = validations
            .iter()
            .map(|v| &v.test)
            .chain(messages)
            .chain(annotations.iter().map(|a| &a.value))
            .chain(mutations.iter().map(|(_, expression)| expression));
        Self {
            name: object.name().to_owned(),
            criteria: MatchResources::of_policy(&spec["matchConstraints"]),
            conditions,
            ignores_failures: spec.text(&["failurePolicy"]) == "Ignore",
            params,
            reads: reads | reads_of(all),
            variables,
            validations,
            annotations,
            mutations,
            is_asked_again: spec.text(&["reinvocationPolicy"]) == "IfNeeded",
        }
    }

    /// Returns whether the policy's match conditions hold. They can read neither the namespace nor the policy's variables.
    ///
    /// # Errors
    ///
    /// Fails if the conditions cannot be evaluated.
    pub fn matches_conditions(&self, source: &ActivationSource<'_>, params: Option<&Value>) -> Result<bool, String> {
        if self.conditions.is_empty() {
            return Ok(true);
        }
        let reads = UsedVariables { namespace: false, ..self.conditions.reads };
        let activation = source.activation(reads, params);
        self.conditions.hold(&activation.value("namespaceObject", cel::Value::Null))
    }

    /// Builds the CEL activation for the policy's expressions. Message expressions get no `authorizer`.
    pub fn activation<'v>(
        &'v self,
        source: &'v ActivationSource<'_>,
        params: Option<&'v Value>,
        with_authorizer: bool,
    ) -> Activation<'v> {
        let reads = UsedVariables { authorizer: self.reads.authorizer && with_authorizer, ..self.reads };
        let variables = self.variables.iter();
        let variables = variables.map(|(name, program)| (name.as_str(), program));
        source.activation(reads, params).variables(variables)
    }
}

fn validations(spec: &Value, expressions: &ExpressionCompiler) -> Vec<Validation> {
    // Messages are for everybody: they must not reveal the authorizer's decisions.
    let for_messages = ExpressionCompiler { authorizer: false, ..expressions.clone() };
    let validations = spec.list(&["validations"]).iter();
    let validations = validations.map(|validation| {
        let message_expression = validation.text(&["messageExpression"]);
        let message_expression = (!message_expression.is_empty())
            .then(|| Expression::new(&for_messages, message_expression, ReturnType::Text));
        Validation {
            test: Expression::new(expressions, validation.text(&["expression"]), ReturnType::Bool),
            message: validation.text(&["message"]).trim().to_owned(),
            message_expression,
            reason: validation.text(&["reason"]).to_owned(),
        }
    });
    validations.collect()
}

fn annotations(spec: &Value, expressions: &ExpressionCompiler) -> Vec<AuditAnnotation> {
    let annotations = spec.list(&["auditAnnotations"]).iter();
    let annotations = annotations.map(|annotation| {
        let value = annotation.text(&["valueExpression"]);
        AuditAnnotation {
            key: annotation.text(&["key"]).to_owned(),
            value: Expression::new(expressions, value, ReturnType::TextOrNull),
        }
    });
    annotations.collect()
}

fn mutations(spec: &Value, expressions: &ExpressionCompiler) -> Vec<(Change, Expression)> {
    let mutations = spec.list(&["mutations"]).iter();
    let mutations = mutations.map(|mutation| {
        let (change, field, wanted) = match mutation.text(&["patchType"]) {
            "JSONPatch" => (Change::Patch, "jsonPatch", ReturnType::Patches),
            _ => (Change::Configuration, "applyConfiguration", ReturnType::Configuration),
        };
        let text = mutation.text(&[field, "expression"]);
        (change, Expression::new(expressions, text, wanted))
    });
    mutations.collect()
}
