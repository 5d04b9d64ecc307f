//! The environment of an expression: its variables and their types.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/cel/environment`.

use std::sync::Arc;

use features::KubernetesVersion;

use crate::checker::{Checked, check};
use crate::functions::{Function, function, is_declared};
use crate::parser::parse;
use crate::schema::Schema;
use crate::source::{Issues, Source};
use crate::types::Type;

/// The variables of an expression, by name and type.
#[derive(Clone)]
pub struct Environment<'s> {
    /// The Kubernetes version, which determines the functions and the cost estimates.
    version: KubernetesVersion,
    variables: Vec<(Arc<str>, Type<'s>)>,
    /// The schema whose limits on the sizes of strings, lists and maps are used to estimate the cost of an expression.
    root: Option<&'s dyn Schema>,
    patches: bool,
    bindings: bool,
}

impl<'s> Environment<'s> {
    pub fn new(version: KubernetesVersion) -> Environment<'s> {
        Environment { version, variables: Vec::new(), root: None, patches: false, bindings: false }
    }

    /// Returns the environment of a validation rule, in which `self` and `oldSelf` have the type of `schema`, or `None` if the schema has
    /// no type. With `optional_old_self`, `oldSelf` is an optional. For the root of a resource, pass the schema as a
    /// [`Resource`](crate::Resource).
    pub fn for_rule(
        schema: &'s dyn Schema,
        optional_old_self: bool,
        version: KubernetesVersion,
    ) -> Option<Environment<'s>> {
        let own = Type::of(schema)?;
        let old = if optional_old_self { Type::optional(own.clone()) } else { own.clone() };
        let environment = Environment { root: Some(schema), ..Environment::new(version) };
        Some(environment.variable("self", own).variable("oldSelf", old))
    }

    /// Adds a variable, whose name may contain dots. It replaces an earlier variable of the same name.
    #[must_use]
    pub fn variable(mut self, name: &str, kind: Type<'s>) -> Environment<'s> {
        self.variables.retain(|(present, _)| **present != *name);
        self.variables.push((name.into(), kind));
        self
    }

    /// Enables the types that mutations construct: `Object{…}`, `Object.spec{…}` and `JSONPatch{…}`.
    #[must_use]
    pub fn with_patches(mut self) -> Environment<'s> {
        self.patches = true;
        self
    }

    /// Enables local bindings: `cel.bind(name, value, body)`.
    #[must_use]
    pub(crate) fn with_bindings(mut self) -> Environment<'s> {
        self.bindings = true;
        self
    }

    /// Sets the schema from which cost estimation takes the maximum sizes of values. It is for an environment that has only one variable,
    /// which `root` describes.
    #[must_use]
    pub(crate) fn with_sizes(mut self, root: &'s dyn Schema) -> Environment<'s> {
        self.root = Some(root);
        self
    }

    /// Parses and type-checks an expression. On failure, the issues list all its errors.
    pub fn check(&self, expression: &str) -> Result<Checked<'s>, Issues> {
        let mut source = Source::new(expression);
        let parsed = parse(&mut source, self.bindings);
        source.issues()?;
        let checked = check(parsed, self, &mut source);
        source.issues()?;
        Ok(checked)
    }

    pub(crate) fn type_of(&self, name: &str) -> Option<Type<'s>> {
        let found = self.variables.iter().find(|(known, _)| **known == *name);
        found.map(|(_, kind)| kind.clone())
    }

    pub(crate) fn root(&self) -> Option<&'s dyn Schema> {
        self.root
    }

    pub(crate) fn version(&self) -> KubernetesVersion {
        self.version
    }

    /// Looks up a function that expressions in this environment may call.
    pub(crate) fn function(&self, name: &str) -> Option<&'static Function> {
        function(name).filter(|_| is_declared(name, self.patches, self.version))
    }

    /// Returns the type that the message literal `name{…}` constructs.
    pub(crate) fn message(&self, name: &str) -> Option<Type<'s>> {
        match name {
            _ if !self.patches => None,
            "JSONPatch" => Some(Type::json_patch()),
            "Object" => Some(Type::applied(name)),
            _ if name.starts_with("Object.") => Some(Type::applied(name)),
            _ => None,
        }
    }
}
