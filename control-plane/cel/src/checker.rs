//! The type checker: infers the type of every part of an expression and reports mismatches.
//!
//! Upstream: `vendor/github.com/google/cel-go/checker`.

use std::collections::HashSet;

use crate::ast::{Bind, BindKind, Entry, Expression, Field, Fold, FoldKind, Id, Item, Kind};
use crate::environment::Environment;
use crate::estimate::{Range, estimate};
use crate::functions::{Function, function};
use crate::parser::Parsed;
use crate::schema::Schema;
use crate::source::Source;
use crate::types::Type;

mod literals;
mod unify;

use features::KubernetesVersion;
use unify::{Unifier, is_as_general};

/// A type-checked expression, with the type of each node.
pub struct Checked<'s> {
    pub(crate) expression: Expression,
    pub(crate) version: KubernetesVersion,
    root: Option<&'s dyn Schema>,
    types: Vec<Type<'s>>,
    /// The candidate overloads of each call, as indices into the function's list of overloads.
    overloads: Vec<Vec<u8>>,
    variables: HashSet<String>,
}

impl<'s> Checked<'s> {
    /// The type of what the expression evaluates to.
    pub fn output(&self) -> &Type<'s> {
        self.kind_of(self.expression.id)
    }

    /// Whether the expression reads a variable.
    pub fn reads(&self, variable: &str) -> bool {
        self.variables.contains(variable)
    }

    /// Returns the estimated cost range of an evaluation, based on the sizes that the rule's schema allows.
    pub fn cost(&self) -> Range {
        estimate(self, self.root)
    }

    pub(crate) fn kind_of(&self, id: Id) -> &Type<'s> {
        &self.types[id as usize]
    }

    pub(crate) fn overloads_of(&self, id: Id) -> &[u8] {
        &self.overloads[id as usize]
    }
}

struct Checker<'e, 's, 'i, 't> {
    environment: &'e Environment<'s>,
    source: &'i mut Source<'t>,
    positions: Vec<u32>,
    unifier: Unifier<'s>,
    types: Vec<Type<'s>>,
    overloads: Vec<Vec<u8>>,
    /// The local variables that macros have bound, innermost last.
    locals: Vec<(String, Type<'s>)>,
    variables: HashSet<String>,
}

/// Type-checks an expression, and reports errors to `source`.
pub(crate) fn check<'s>(parsed: Parsed, environment: &Environment<'s>, source: &mut Source<'_>) -> Checked<'s> {
    let count = parsed.positions.len();
    let mut checker = Checker {
        environment,
        source,
        positions: parsed.positions,
        unifier: Unifier::default(),
        types: vec![Type::Error; count],
        overloads: vec![Vec::new(); count],
        locals: Vec::new(),
        variables: HashSet::new(),
    };
    let mut expression = parsed.expression;
    checker.visit(&mut expression);
    let types = std::mem::take(&mut checker.types);
    let types = types.iter().map(|kind| checker.unifier.settled(kind, true)).collect();
    checker.types = types;
    if checker.unifier.is_exhausted() {
        checker.source.report(None, "the types of the expression are too complex");
    }
    if checker.source.is_fine() {
        checker.check_literals(&expression, false);
    }
    Checked {
        expression,
        version: environment.version(),
        root: environment.root(),
        types: checker.types,
        overloads: checker.overloads,
        variables: checker.variables,
    }
}

/// Joins a chain of CEL field selections, such as `a.b.c`, into one qualified name, because the names of variables and functions may
/// contain dots. Returns `None` for any other expression.
fn dotted(expression: &Expression) -> Option<String> {
    match &expression.kind {
        Kind::Name(name) => Some(name.clone()),
        Kind::Select { operand, field, optional: false } => {
            let mut name = dotted(operand)?;
            name.push('.');
            name.push_str(field);
            Some(name)
        }
        _ => None,
    }
}

impl<'s> Checker<'_, 's, '_, '_> {
    fn report(&mut self, id: Id, message: String) {
        self.source.report(Some(self.positions[id as usize]), message);
    }

    fn undeclared(&mut self, id: Id, name: &str) -> Type<'s> {
        let container = if self.environment.version() < KubernetesVersion::V1_38 { " (in container '')" } else { "" };
        self.report(id, format!("undeclared reference to '{name}'{container}"));
        Type::Error
    }

    fn mismatch(&mut self, id: Id, expected: &Type<'s>, found: &Type<'s>) {
        let (expected, found) = (expected.in_messages(), found.in_messages());
        self.report(id, format!("expected type '{expected}' but found '{found}'"));
    }

    fn visit(&mut self, expression: &mut Expression) -> Type<'s> {
        let id = expression.id;
        let kind = match &mut expression.kind {
            Kind::Missing => Type::Error,
            Kind::Literal(value) => literals::type_of(value),
            Kind::Name(name) => match self.name(name) {
                Some(kind) => kind,
                None => {
                    let name = name.clone();
                    self.undeclared(id, &name)
                }
            },
            Kind::Select { .. } => self.select(expression),
            Kind::Has { operand, field } => {
                let operand = self.visit(operand);
                self.field(id, &operand, field);
                Type::Bool
            }
            Kind::Call { .. } => self.call(expression),
            Kind::Logic { terms, .. } => {
                let terms: Vec<_> = terms.iter_mut().map(|term| (term.id, self.visit(term))).collect();
                for (term, kind) in terms {
                    self.require_bool(term, &kind);
                }
                Type::Bool
            }
            Kind::List(items) => self.list(items),
            Kind::Map(entries) => self.map(entries),
            Kind::Message { name, fields } => self.message(id, name, fields),
            Kind::Fold(fold) => self.fold(id, fold),
            Kind::Bind(bind) => self.bind(id, bind),
        };
        self.types[id as usize] = kind.clone();
        kind
    }

    fn require_bool(&mut self, id: Id, kind: &Type<'s>) {
        if !self.unifier.fits(kind, &Type::Bool) {
            let kind = self.unifier.settled(kind, false);
            self.mismatch(id, &Type::Bool, &kind);
        }
    }

    /// Returns the type of the identifier `name`, which may be a variable or the name of a type. Returns `None` if it is neither.
    fn name(&mut self, name: &str) -> Option<Type<'s>> {
        if let Some((_, kind)) = self.locals.iter().rev().find(|(local, _)| local == name) {
            return Some(kind.clone());
        }
        if let Some(kind) = self.environment.type_of(name) {
            self.variables.insert(name.to_owned());
            return Some(kind);
        }
        let kind = crate::functions::type_of_name(name)?;
        Some(Type::Type(kind.into()))
    }

    fn select(&mut self, expression: &mut Expression) -> Type<'s> {
        // A name with points in it, such as `authorizer.requestResource` or `google.protobuf.Duration`.
        if let Some(name) = dotted(expression)
            && let Some(kind) = self.name(&name)
        {
            expression.kind = Kind::Name(name);
            return kind;
        }
        let id = expression.id;
        let Kind::Select { operand, field, optional } = &mut expression.kind else {
            return Type::Error;
        };
        let operand = self.visit(operand);
        let found = self.field(id, &operand, field);
        if *optional && !matches!(found, Type::Optional(_)) {
            return Type::optional(found);
        }
        found
    }

    /// Returns the type of the field `field` of a value of the type `operand`. If the operand is optional, the result is optional too.
    fn field(&mut self, id: Id, operand: &Type<'s>, field: &str) -> Type<'s> {
        let operand = self.unifier.settled(operand, false);
        let (target, optional) = match &operand {
            Type::Optional(inner) => (&**inner, true),
            kind => (kind, false),
        };
        let found = match target {
            Type::Map(parts) => parts.1.clone(),
            Type::Object(object) => object.field(field).unwrap_or_else(|| {
                self.report(id, format!("undefined field '{field}'"));
                Type::Error
            }),
            Type::Library(library) if library.is_message() => {
                self.report(id, format!("unexpected failed resolution of '{}'", library.name()));
                Type::Error
            }
            Type::Parameter(_) => {
                self.unifier.fits(&Type::Dyn, target);
                Type::Dyn
            }
            Type::Dyn | Type::Error => Type::Dyn,
            other => {
                let message = format!("type '{}' does not support field selection", other.in_messages());
                self.report(id, message);
                Type::Dyn
            }
        };
        if optional { Type::optional(found) } else { found }
    }

    fn call(&mut self, expression: &mut Expression) -> Type<'s> {
        let id = expression.id;
        let Kind::Call { function: name, target, arguments } = &mut expression.kind else {
            return Type::Error;
        };
        let mut types: Vec<_> = arguments.iter_mut().map(|part| self.visit(part)).collect();
        if name == "_?_:_" {
            return self.conditional(id, &types);
        }
        if let Some(called_on) = target {
            // `strings.quote(x)` is a function, not one of something called `strings`.
            if let Some(prefix) = dotted(called_on)
                && let Some(found) = self.environment.function(&format!("{prefix}.{name}"))
            {
                found.name.clone_into(name);
                *target = None;
                return self.resolve(id, found, false, &types);
            }
            types.insert(0, self.visit(called_on));
        }
        match self.environment.function(name) {
            Some(found) => self.resolve(id, found, target.is_some(), &types),
            None => {
                let name = name.clone();
                self.undeclared(id, &name)
            }
        }
    }

    fn conditional(&mut self, id: Id, types: &[Type<'s>]) -> Type<'s> {
        let result = self.unifier.fresh();
        let expected = [&Type::Bool, &result, &result];
        if self.unifier.all_fit(types.iter().zip(expected)) {
            return self.unifier.settled(&result, false);
        }
        self.no_overload(id, "_?_:_", false, types)
    }

    fn no_overload(&mut self, id: Id, name: &str, member: bool, types: &[Type<'s>]) -> Type<'s> {
        let shown = types.iter().map(|kind| self.unifier.settled(kind, true).in_messages().to_string());
        let shown: Vec<String> = shown.collect();
        let (target, arguments) = match (member, shown.split_first()) {
            (true, Some((target, arguments))) => (format!("{target}."), arguments),
            _ => (String::new(), &shown[..]),
        };
        let applied = format!("{target}({})", arguments.join(", "));
        self.report(id, format!("found no matching overload for '{name}' applied to '{applied}'"));
        Type::Error
    }

    /// Resolves the candidate overloads of a call and returns its result type, which is `dyn` if the candidates' types differ.
    fn resolve(&mut self, id: Id, function: &'static Function, member: bool, types: &[Type<'s>]) -> Type<'s> {
        let mut result: Option<Type<'s>> = None;
        for (index, overload) in function.overloads.iter().enumerate() {
            if overload.is_member != member || overload.arguments.len() != types.len() {
                continue;
            }
            let letters: Vec<_> = (0..overload.parameters).map(|_| self.unifier.fresh()).collect();
            let expected: Vec<_> =
                overload.arguments.iter().map(|kind| self.unifier.instance(kind, &letters)).collect();
            if !self.unifier.all_fit(types.iter().zip(&expected)) {
                continue;
            }
            self.overloads[id as usize].push(index as u8);
            let own = self.unifier.instance(&overload.result, &letters);
            let own = self.unifier.settled(&own, false);
            result = Some(match result {
                None => own,
                Some(result) if result.is_dyn() || result.is(&own) => result,
                Some(_) => Type::Dyn,
            });
        }
        match result {
            Some(result) => result,
            None => self.no_overload(id, function.name, member, types),
        }
    }

    /// Returns the type of a literal's element. For an optional element, `?item`, this is the type that the optional holds.
    fn unwrapped(&mut self, id: Id, kind: Type<'s>, optional: bool) -> Type<'s> {
        match kind {
            Type::Optional(inner) if optional => (*inner).clone(),
            kind if optional && !kind.is_dyn() => {
                self.mismatch(id, &Type::optional(kind.clone()), &kind);
                kind
            }
            kind => kind,
        }
    }

    /// Returns the more general of two compatible types, or `dyn` if they are incompatible.
    fn join(&mut self, one: Option<Type<'s>>, other: Type<'s>) -> Option<Type<'s>> {
        let Some(one) = one else {
            return Some(other);
        };
        if !self.unifier.fits(&one, &other) {
            return Some(Type::Dyn);
        }
        Some(if is_as_general(&one, &other) { one } else { other })
    }

    fn list(&mut self, items: &mut [Item]) -> Type<'s> {
        let mut joined = None;
        for item in items {
            let kind = self.visit(&mut item.value);
            let kind = self.unwrapped(item.value.id, kind, item.optional);
            joined = self.join(joined, kind);
        }
        Type::list(joined.unwrap_or_else(|| self.unifier.fresh()))
    }

    fn map(&mut self, entries: &mut [Entry]) -> Type<'s> {
        let (mut keys, mut values) = (None, None);
        for entry in entries {
            let key = self.visit(&mut entry.key);
            keys = self.join(keys, key);
            let value = self.visit(&mut entry.value);
            let value = self.unwrapped(entry.value.id, value, entry.optional);
            values = self.join(values, value);
        }
        let keys = keys.unwrap_or_else(|| self.unifier.fresh());
        Type::map(keys, values.unwrap_or_else(|| self.unifier.fresh()))
    }

    fn message(&mut self, id: Id, name: &str, fields: &mut [Field]) -> Type<'s> {
        let kind = match self.environment.message(name) {
            Some(kind) => kind,
            None if self.name(name).is_some() => {
                self.report(id, format!("'{name}' is not a type"));
                Type::Error
            }
            None => self.undeclared(id, name),
        };
        for field in fields {
            let value = self.visit(&mut field.value);
            let value = self.unwrapped(field.value.id, value, field.optional);
            let Type::Object(object) = &kind else {
                continue;
            };
            let expected = object.field(&field.name);
            let fits = expected.as_ref().is_some_and(|expected| self.unifier.fits(expected, &value));
            if !fits {
                let expected = expected.map_or_else(String::new, |expected| expected.in_messages().to_string());
                let value = self.unifier.settled(&value, false);
                let message = format!(
                    "expected type of field '{}' is '{expected}' but provided type is '{}'",
                    field.name,
                    value.in_messages()
                );
                self.report(field.id, message);
            }
        }
        kind
    }

    /// Returns the types that a comprehension iterates over: that of the indices or keys, and that of the values.
    fn elements(&mut self, fold: &Fold, range: &Type<'s>) -> (Type<'s>, Type<'s>) {
        match self.unifier.settled(range, false) {
            Type::List(items) => (Type::Int, (*items).clone()),
            Type::Map(parts) => (parts.0.clone(), parts.1.clone()),
            kind @ (Type::Dyn | Type::Error | Type::Parameter(_)) => {
                self.unifier.fits(&Type::Dyn, &kind);
                (Type::Dyn, Type::Dyn)
            }
            other => {
                let message = format!(
                    "expression of type '{}' cannot be range of a comprehension (must be list, map, or dynamic)",
                    other.in_messages()
                );
                self.report(fold.range.id, message);
                (Type::Error, Type::Error)
            }
        }
    }

    fn fold(&mut self, id: Id, fold: &mut Fold) -> Type<'s> {
        let range = self.visit(&mut fold.range);
        let (key, value) = self.elements(fold, &range);
        let is_list = matches!(self.unifier.settled(&range, false), Type::List(_));
        let before = self.locals.len();
        match &fold.second {
            Some(second) => {
                self.locals.push((fold.first.clone(), key.clone()));
                self.locals.push((second.clone(), value.clone()));
            }
            None => {
                let single = if is_list { value.clone() } else { key.clone() };
                self.locals.push((fold.first.clone(), single));
            }
        }
        let filter = fold.filter.as_mut().map(|filter| self.visit(filter));
        let step = self.visit(&mut fold.step);
        self.locals.truncate(before);
        let single = if is_list || fold.second.is_some() { value } else { key.clone() };
        let (result, condition) = match fold.kind {
            FoldKind::All | FoldKind::Exists => {
                self.require_bool(fold.step.id, &step);
                return Type::Bool;
            }
            FoldKind::ExistsOne => (Type::Int, Some(step)),
            FoldKind::Filter => (Type::list(single), Some(step)),
            FoldKind::List => (Type::list(step), filter),
            FoldKind::Map => (Type::map(key, step), filter),
            FoldKind::Entries => {
                let entries = Type::map(self.unifier.fresh(), self.unifier.fresh());
                if !self.unifier.fits(&step, &entries) {
                    return self.no_overload(id, "cel.@mapInsert", false, &[entries, step]);
                }
                (self.unifier.settled(&entries, false), filter)
            }
        };
        // Upstream has a conditional here, which wants a condition.
        if let Some(condition) = condition
            && !self.unifier.fits(&condition, &Type::Bool)
        {
            let types = [condition, result.clone(), result];
            return self.no_overload(id, "_?_:_", false, &types);
        }
        if fold.kind == FoldKind::ExistsOne { Type::Bool } else { result }
    }

    fn bind(&mut self, id: Id, bind: &mut Bind) -> Type<'s> {
        let target = self.visit(&mut bind.target);
        if bind.kind == BindKind::Sort {
            return self.sort(id, bind, target);
        }
        if bind.kind == BindKind::Let {
            let target = self.unifier.settled(&target, false);
            self.locals.push((bind.name.clone(), target));
            let body = self.visit(&mut bind.body);
            self.locals.pop();
            return body;
        }
        let inner = self.unifier.fresh();
        let expected = Type::optional(inner.clone());
        if !self.unifier.fits(&target, &expected) {
            self.no_overload(id, "hasValue", true, &[target]);
            return Type::Error;
        }
        let inner = self.unifier.settled(&inner, false);
        self.locals.push((bind.name.clone(), inner));
        let body = self.visit(&mut bind.body);
        self.locals.pop();
        if bind.kind == BindKind::Map {
            return Type::optional(body);
        }
        let expected = Type::optional(self.unifier.fresh());
        if !self.unifier.fits(&body, &expected) {
            return self.no_overload(id, "_?_:_", false, &[Type::Bool, body, expected]);
        }
        self.unifier.settled(&expected, false)
    }

    fn sort(&mut self, id: Id, bind: &mut Bind, target: Type<'s>) -> Type<'s> {
        let item = match self.unifier.settled(&target, false) {
            Type::List(items) => (*items).clone(),
            Type::Map(parts) => parts.0.clone(),
            _ => Type::Dyn,
        };
        self.locals.push((bind.name.clone(), item));
        let key = self.visit(&mut bind.body);
        self.locals.pop();
        let sort = function("@sortByAssociatedKeys").expect("the function is in the table");
        self.resolve(id, sort, true, &[target, Type::list(key)])
    }
}
