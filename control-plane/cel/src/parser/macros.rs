//! Macros: calls whose arguments are not evaluated first, such as `list.all(item, item > 0)`.

use super::{Parser, call};
use crate::ast::{Bind, BindKind, Expression, Fold, FoldKind, Kind};

impl Parser<'_, '_> {
    /// Returns the syntax node for a call of `function`. If the name and the number of arguments match a CEL macro, it returns the macro's
    /// expansion instead.
    pub(super) fn expand(
        &mut self,
        function: &str,
        target: Option<Expression>,
        mut arguments: Vec<Expression>,
    ) -> Kind {
        let Some(target) = target else {
            return match (function, arguments.len()) {
                ("has", 1) => self.has(arguments.remove(0)),
                _ => call(function, None, arguments),
            };
        };
        let is_bind = self.bindings && function == "bind" && arguments.len() == 3;
        if is_bind && matches!(&target.kind, Kind::Name(name) if name == "cel") {
            let value = arguments.remove(1);
            return self.bind(function, BindKind::Let, value, arguments);
        }
        let fold = match (function, arguments.len()) {
            ("all", 2 | 3) => FoldKind::All,
            ("exists", 2 | 3) => FoldKind::Exists,
            ("exists_one" | "existsOne", 2 | 3) => FoldKind::ExistsOne,
            ("map", 2 | 3) | ("transformList", 3 | 4) => FoldKind::List,
            ("filter", 2) => FoldKind::Filter,
            ("transformMap", 3 | 4) => FoldKind::Map,
            ("transformMapEntry", 3 | 4) => FoldKind::Entries,
            ("optMap", 2) => return self.bind(function, BindKind::Map, target, arguments),
            ("optFlatMap", 2) => return self.bind(function, BindKind::FlatMap, target, arguments),
            ("sortBy", 2) => return self.bind(function, BindKind::Sort, target, arguments),
            _ => return call(function, Some(target), arguments),
        };
        let two = match fold {
            FoldKind::All | FoldKind::Exists | FoldKind::ExistsOne => arguments.len() == 3,
            FoldKind::List => function == "transformList",
            FoldKind::Filter => false,
            FoldKind::Map | FoldKind::Entries => true,
        };
        let step = arguments.pop().expect("a macro has a step");
        let filter = (arguments.len() > 1 + usize::from(two)).then(|| arguments.pop()).flatten();
        let names: Option<Vec<String>> = arguments.iter().map(|name| self.variable(name)).collect();
        let Some(mut names) = names else {
            return Kind::Missing;
        };
        if let [first, second] = &names[..]
            && first == second
        {
            let position = self.positions[arguments[1].id as usize];
            let message = format!("duplicate variable name: {first}");
            self.source.report(Some(position), message);
            return Kind::Missing;
        }
        let second = if two { names.pop() } else { None };
        Kind::Fold(Box::new(Fold { range: target, first: names.remove(0), second, kind: fold, filter, step }))
    }

    fn variable(&mut self, name: &Expression) -> Option<String> {
        let position = Some(self.positions[name.id as usize]);
        match &name.kind {
            Kind::Name(name) if name == "__result__" => {
                let message = "iteration variable overwrites accumulator variable";
                self.source.report(position, message);
                None
            }
            Kind::Name(name) => Some(name.clone()),
            Kind::Missing => None,
            _ => {
                self.source.report(position, "argument is not an identifier");
                None
            }
        }
    }

    fn has(&mut self, argument: Expression) -> Kind {
        match argument.kind {
            Kind::Select { operand, field, optional: false } => Kind::Has { operand, field },
            Kind::Missing => Kind::Missing,
            _ => {
                let position = self.positions[argument.id as usize];
                self.source.report(Some(position), "invalid argument to has() macro");
                Kind::Missing
            }
        }
    }

    fn bind(&mut self, function: &str, kind: BindKind, target: Expression, mut arguments: Vec<Expression>) -> Kind {
        let body = arguments.pop().expect("the macro has a body");
        let name = &arguments[0];
        let name = match &name.kind {
            Kind::Name(name) => name.clone(),
            _ if kind == BindKind::Sort => match self.variable(name) {
                Some(name) => name,
                None => return Kind::Missing,
            },
            _ => {
                let position = self.positions[name.id as usize];
                let message = match kind {
                    BindKind::Let => "cel.bind() variable names must be simple identifiers".into(),
                    _ => format!("{function}() variable name must be a simple identifier"),
                };
                self.source.report(Some(position), message);
                return Kind::Missing;
            }
        };
        Kind::Bind(Box::new(Bind { target, name, kind, body }))
    }
}
