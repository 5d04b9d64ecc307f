//! Type unification: infers type parameters from how they are used.

use crate::types::Type;

/// The maximum number of unification steps for one expression. Types can double in size with each step, but no real expression comes close.
const MAX_STEPS: u32 = 2_000_000;
/// The maximum nesting depth of types during unification. The limit prevents a stack overflow.
const MAX_NESTED: u32 = 400;

/// The current bindings of type parameters. A failed unification is rolled back.
#[derive(Default)]
pub(super) struct Unifier<'s> {
    bound: Vec<Option<Type<'s>>>,
    changed: Vec<(u32, Option<Type<'s>>)>,
    steps: u32,
    nested: u32,
}

impl<'s> Unifier<'s> {
    pub(super) fn fresh(&mut self) -> Type<'s> {
        self.bound.push(None);
        Type::Parameter(self.bound.len() as u32 - 1)
    }

    /// Whether the expression is too complex to be checked.
    pub(super) fn is_exhausted(&self) -> bool {
        self.steps >= MAX_STEPS
    }

    /// Counts one step of type unification and increments the nesting depth `nested`, which the caller must decrement afterwards. Returns
    /// `false` if the limit on steps or on depth is exceeded.
    fn enter(&mut self) -> bool {
        self.steps += 1;
        self.nested += 1;
        if self.nested > MAX_NESTED {
            self.steps = MAX_STEPS;
        }
        self.steps < MAX_STEPS
    }

    fn bind(&mut self, parameter: u32, to: Type<'s>) {
        let before = self.bound[parameter as usize].replace(to);
        self.changed.push((parameter, before));
    }

    /// Returns whether a value of type `given` is assignable to `expected`, binding type parameters on both sides.
    pub(super) fn fits(&mut self, expected: &Type<'s>, given: &Type<'s>) -> bool {
        self.all_fit([(expected, given)])
    }

    pub(super) fn all_fit<'t>(&mut self, pairs: impl IntoIterator<Item = (&'t Type<'s>, &'t Type<'s>)>) -> bool
    where
        's: 't,
    {
        let before = self.changed.len();
        if pairs.into_iter().all(|(one, other)| self.unify(one, other)) {
            return true;
        }
        for (parameter, old) in self.changed.drain(before..).rev() {
            self.bound[parameter as usize] = old;
        }
        false
    }

    fn unify(&mut self, one: &Type<'s>, other: &Type<'s>) -> bool {
        let fits = self.enter() && self.unify_parts(one, other);
        self.nested -= 1;
        fits
    }

    fn unify_parts(&mut self, one: &Type<'s>, other: &Type<'s>) -> bool {
        if let Type::Parameter(parameter) = other {
            match self.settle(one, *parameter) {
                (true, _) => return true,
                (false, true) => return false,
                (false, false) => {}
            }
        }
        if let Type::Parameter(parameter) = one {
            return self.settle(other, *parameter).0;
        }
        match (one, other) {
            (Type::Dyn | Type::Error, _) | (_, Type::Dyn | Type::Error) => true,
            (Type::Null, other) | (other, Type::Null) => matches!(
                other,
                Type::Null | Type::Optional(_) | Type::Library(_) | Type::Object(_) | Type::Duration | Type::Timestamp
            ),
            (Type::List(a), Type::List(b)) | (Type::Optional(a), Type::Optional(b)) => self.unify(a, b),
            (Type::Map(a), Type::Map(b)) => self.unify(&a.0, &b.0) && self.unify(&a.1, &b.1),
            (Type::Type(_), Type::Type(_)) => true,
            _ => one.is(other),
        }
    }

    /// Binds a type parameter to the type `to` during CEL type checking. Returns two flags: whether the binding is possible, and whether
    /// the parameter was already bound.
    fn settle(&mut self, to: &Type<'s>, parameter: u32) -> (bool, bool) {
        if matches!(to, Type::Parameter(other) if *other == parameter) {
            return (true, true);
        }
        if let Some(present) = self.bound[parameter as usize].clone() {
            if to.is(&present) {
                return (true, true);
            }
            if !self.unify(to, &present) {
                return (false, true);
            }
            let general = if is_as_general(to, &present) { to.clone() } else { present };
            if !self.occurs(parameter, &general) {
                self.bind(parameter, general);
            }
            return (true, true);
        }
        let possible = !self.occurs(parameter, to);
        if possible {
            self.bind(parameter, to.clone());
        }
        (possible, false)
    }

    fn occurs(&mut self, parameter: u32, within: &Type<'s>) -> bool {
        let occurs = !self.enter() || self.occurs_in_parts(parameter, within);
        self.nested -= 1;
        occurs
    }

    fn occurs_in_parts(&mut self, parameter: u32, within: &Type<'s>) -> bool {
        match within {
            Type::Parameter(other) if *other == parameter => true,
            Type::Parameter(other) => match self.bound[*other as usize].clone() {
                Some(bound) => self.occurs(parameter, &bound),
                None => false,
            },
            Type::List(inner) | Type::Optional(inner) | Type::Type(inner) => self.occurs(parameter, inner),
            Type::Map(parts) => self.occurs(parameter, &parts.0) || self.occurs(parameter, &parts.1),
            _ => false,
        }
    }

    /// Substitutes all bound type parameters in a type. With `at_end`, unbound parameters become `dyn`.
    pub(super) fn settled(&mut self, kind: &Type<'s>, at_end: bool) -> Type<'s> {
        let settled = if self.enter() { self.settled_parts(kind, at_end) } else { Type::Dyn };
        self.nested -= 1;
        settled
    }

    fn settled_parts(&mut self, kind: &Type<'s>, at_end: bool) -> Type<'s> {
        match kind {
            Type::Parameter(parameter) => match self.bound[*parameter as usize].clone() {
                Some(bound) => self.settled(&bound, at_end),
                None if at_end => Type::Dyn,
                None => kind.clone(),
            },
            Type::List(inner) => Type::list(self.settled(inner, at_end)),
            Type::Optional(inner) => Type::optional(self.settled(inner, at_end)),
            Type::Type(inner) => Type::Type(self.settled(inner, at_end).into()),
            Type::Map(parts) => Type::map(self.settled(&parts.0, at_end), self.settled(&parts.1, at_end)),
            _ => kind.clone(),
        }
    }

    /// Instantiates `kind`, a type from a function signature. Each type parameter in it is replaced with the type at that parameter's index
    /// in `letters`.
    pub(super) fn instance(&mut self, kind: &Type<'s>, letters: &[Type<'s>]) -> Type<'s> {
        match kind {
            Type::Parameter(letter) => letters[*letter as usize].clone(),
            Type::List(inner) => Type::list(self.instance(inner, letters)),
            Type::Optional(inner) => Type::optional(self.instance(inner, letters)),
            Type::Type(inner) => Type::Type(self.instance(inner, letters).into()),
            Type::Map(parts) => Type::map(self.instance(&parts.0, letters), self.instance(&parts.1, letters)),
            _ => kind.clone(),
        }
    }
}

/// Returns whether the first type is at least as general as the second.
pub(super) fn is_as_general(one: &Type<'_>, other: &Type<'_>) -> bool {
    match (one, other) {
        (Type::Dyn | Type::Parameter(_), _) => true,
        (_, Type::Dyn | Type::Parameter(_)) => false,
        (Type::List(a), Type::List(b)) | (Type::Optional(a), Type::Optional(b)) => is_as_general(a, b),
        (Type::Map(a), Type::Map(b)) => is_as_general(&a.0, &b.0) && is_as_general(&a.1, &b.1),
        (Type::Type(_), Type::Type(_)) => true,
        _ => one.is(other),
    }
}
