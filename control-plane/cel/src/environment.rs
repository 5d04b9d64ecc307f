//! What expressions may use: variables and their types.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/cel/environment`.

use std::sync::Arc;

use crate::checker::{Checked, check};
use crate::parser::parse;
use crate::schema::Schema;
use crate::source::{Issues, Source};
use crate::types::Type;

/// The variables of an expression, by name and type. Functions are always the same ones: Kubernetes 1.36's.
#[derive(Clone, Default)]
pub struct Environment<'s> {
    variables: Vec<(Arc<str>, Type<'s>)>,
    /// What sizes are known by.
    root: Option<&'s dyn Schema>,
    patches: bool,
    bindings: bool,
}

impl<'s> Environment<'s> {
    pub fn new() -> Environment<'s> {
        Environment::default()
    }

    /// For a rule in a schema: `self` and `oldSelf` are values of it; with `optional_old_self` the latter is an optional one.
    /// For the root of a resource, give the schema as a [`Resource`](crate::Resource). None where a schema has no type.
    pub fn for_rule(schema: &'s dyn Schema, optional_old_self: bool) -> Option<Environment<'s>> {
        let own = Type::of(schema)?;
        let old = if optional_old_self {
            Type::optional(own.clone())
        } else {
            own.clone()
        };
        let environment = Environment {
            root: Some(schema),
            ..Environment::default()
        };
        Some(environment.variable("self", own).variable("oldSelf", old))
    }

    /// Adds a variable. Its name may have points in it. A later one of the same name takes its place.
    #[must_use]
    pub fn variable(mut self, name: &str, kind: Type<'s>) -> Environment<'s> {
        self.variables.retain(|(present, _)| **present != *name);
        self.variables.push((name.into(), kind));
        self
    }

    /// Lets expressions write what mutations consist of: `Object{…}`, `Object.spec{…}` and `JSONPatch{…}`.
    #[must_use]
    pub fn with_patches(mut self) -> Environment<'s> {
        self.patches = true;
        self
    }

    /// Lets expressions name a part of themselves: `cel.bind(name, value, body)`.
    #[must_use]
    pub(crate) fn with_bindings(mut self) -> Environment<'s> {
        self.bindings = true;
        self
    }

    /// Says how large the parts of the one variable can be.
    #[must_use]
    pub(crate) fn with_sizes(mut self, root: &'s dyn Schema) -> Environment<'s> {
        self.root = Some(root);
        self
    }

    /// Reads an expression and finds its type. The issues say all that is wrong with it.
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

    pub(crate) fn has_patches(&self) -> bool {
        self.patches
    }

    /// The type that `name{…}` makes.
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
