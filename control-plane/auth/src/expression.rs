//! The CEL expressions of AuthenticationConfiguration and AuthorizationConfiguration. Each has one variable.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/authentication/cel`, `staging/src/k8s.io/apiserver/pkg/authorization/cel`.

use cel::{Activation, Budget, Environment, EscapedJson, LIMIT_PER_OBJECT, Program, Schema, Type};
use config_files::{ConfigError, require};
use features::Features;
use serde_json::Value;

#[derive(Clone, Copy)]
pub(crate) enum Variable {
    /// The payload of a JWT.
    Claims,
    /// The CEL variable for the user that a JWT's claims were mapped to.
    User,
    /// The CEL variable `request`, which holds the spec of a SubjectAccessReview.
    Request,
}

impl Variable {
    fn name(self) -> &'static str {
        match self {
            Self::Claims => "claims",
            Self::User => "user",
            Self::Request => "request",
        }
    }

    fn schema(self) -> Option<&'static dyn Schema> {
        match self {
            Self::Claims | Self::User => Some(&EscapedJson),
            Self::Request => None,
        }
    }

    fn declared(self) -> Type<'static> {
        let strings = || Type::list(Type::String);
        let mut user = vec![("groups", strings()), ("extra", Type::map(Type::String, strings()))];
        match self {
            Self::Claims => Type::map(Type::String, Type::Dyn),
            Self::User => object("UserInfo", "username uid", user),
            Self::Request => {
                let requirement = object("SelectorRequirement", "key operator", vec![("values", strings())]);
                let selector =
                    object("SelectorAttributes", "rawSelector", vec![("requirements", Type::list(requirement))]);
                let selectors = vec![("fieldSelector", selector.clone()), ("labelSelector", selector)];
                let names = "namespace verb group version resource subresource name";
                user.push(("resourceAttributes", object("ResourceAttributes", names, selectors)));
                user.push(("nonResourceAttributes", object("NonResourceAttributes", "path verb", Vec::new())));
                object("SubjectAccessReviewSpec", "user uid", user)
            }
        }
    }
}

fn object<'a>(name: &str, strings: &'a str, others: Vec<(&'a str, Type<'static>)>) -> Type<'static> {
    let fields = strings.split(' ').map(|field| (field, Type::String)).chain(others);
    Type::object(&format!("kubernetes.{name}"), fields.map(|(field, kind)| (field.into(), kind)))
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("expression '{text}' resulted in error: {reason}")]
pub struct EvaluationError {
    text: String,
    reason: String,
}

pub(crate) struct Expression {
    pub text: String,
    variable: Variable,
    program: Program,
    is_condition: bool,
}

impl Expression {
    /// Compiles the CEL expression `text`, which may use `variable`. `field` is the name of the configuration field that holds the
    /// expression, and is used in errors.
    pub fn new(field: &str, text: &str, variable: Variable, features: Features) -> Result<Self, ConfigError> {
        require(!text.trim().is_empty(), field, "required")?;
        let environment = Environment::new(features.version()).variable(variable.name(), variable.declared());
        let checked = environment.check(text).map_err(|issues| ConfigError::field(field, issues))?;
        Ok(Self {
            text: text.to_owned(),
            variable,
            program: checked.program().map_err(|error| ConfigError::field(field, error))?,
            is_condition: matches!(checked.output(), Type::Bool | Type::Dyn),
        })
    }

    pub fn condition(text: &str, variable: Variable, features: Features) -> Result<Self, ConfigError> {
        let expression = Self::new("expression", text, variable, features)?;
        require(expression.is_condition, "expression", "must evaluate to bool")?;
        Ok(expression)
    }

    pub fn evaluate(&self, input: &Value) -> Result<Value, EvaluationError> {
        let activation = Activation::new().json(self.variable.name(), input, self.variable.schema());
        let value = self.program.evaluate(&activation, &mut Budget::new(LIMIT_PER_OBJECT));
        value.and_then(|value| value.to_json()).map_err(|error| self.error(error.to_string()))
    }

    pub fn holds(&self, input: &Value) -> Result<bool, EvaluationError> {
        self.evaluate(input)?.as_bool().ok_or_else(|| self.error("expected a bool".into()))
    }

    fn error(&self, reason: String) -> EvaluationError {
        EvaluationError { text: self.text.clone(), reason }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn cel_expressions_can_refer_to_fields_by_escaped_names_at_any_depth() {
        let input = json!({"act-as": null, "a.io": {"namespace": [{"b/c": 1}]}, "extra": {"a.io/b": ["c"]}});
        for (variable, text) in [
            (Variable::Claims, "has(claims.act__dash__as) && 'act-as' in claims"),
            (Variable::Claims, "claims.a__dot__io.__namespace__[0].b__slash__c == 1"),
            (Variable::Claims, "claims['a.io'].all(key, key == 'namespace')"),
            (Variable::Claims, "claims.?a__dot__io.hasValue() && !has(claims.a__dash__io)"),
            (Variable::User, "user.extra.a__dot__io__slash__b == ['c']"),
        ] {
            let rule = Expression::condition(text, variable, Features::NEWEST).expect(text);
            assert_eq!(rule.holds(&input), Ok(true), "{text}");
        }
    }
}
