//! The CEL rules of a schema (`x-kubernetes-validations`): their type environment and their compiled programs.

use std::sync::{Arc, OnceLock};

use cel::{Environment, ListKind, Program, Resource, Shape};
use features::Features;
use serde_json::Value;

use super::compiled::{Additional, Check, Node, Types};
use super::format::Format;
use crate::field_path::resolve;
use crate::metrics::COMPILATION;
use crate::props::Props;

/// The `reason` of a rule: the type of the field error that its violation produces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reason {
    Invalid,
    Forbidden,
    Required,
    Duplicate,
}

/// One CEL validation rule of `x-kubernetes-validations`, as it is written in the CRD.
#[derive(Debug)]
pub(crate) struct Rule {
    pub expression: Box<str>,
    pub message: Box<str>,
    pub message_expression: Box<str>,
    pub reason: Reason,
    /// The field at which a violation of this CEL rule is reported, relative to the value that the rule validates. If it is empty, the
    /// violation is reported at that value.
    pub field: Box<str>,
    /// The rule's `optionalOldSelf`, if it is set.
    pub optional_old: Option<bool>,
}

impl Rule {
    /// Parses one CEL rule of `x-kubernetes-validations`. `schema` is the schema that declares it.
    pub(crate) fn new(rule: &Value, schema: Props<'_>) -> Rule {
        let rule = Props(rule);
        let field = match rule.text("fieldPath") {
            "" => None,
            path => resolve(path, schema, true).ok().map(|(path, _)| path),
        };
        Rule {
            expression: rule.text("rule").into(),
            message: rule.text("message").trim().into(),
            message_expression: rule.text("messageExpression").into(),
            reason: match rule.text("reason") {
                "FieldValueForbidden" => Reason::Forbidden,
                "FieldValueRequired" => Reason::Required,
                "FieldValueDuplicate" => Reason::Duplicate,
                _ => Reason::Invalid,
            },
            field: field.unwrap_or_default().into(),
            optional_old: rule.get("optionalOldSelf").and_then(Value::as_bool),
        }
    }

    /// Returns the text by which error messages identify this CEL rule: its `message`, or else its expression.
    pub(crate) fn name(&self) -> &str {
        match &*self.message {
            "" => self.expression.trim(),
            message => message,
        }
    }
}

/// A compiled CEL validation rule.
#[derive(Debug)]
pub(crate) struct Compiled {
    pub program: Result<Program, String>,
    pub message: Option<Program>,
    pub reads_old: bool,
}

/// The CEL validation rules of one schema node. They are compiled only when an object is first validated, because most kinds in a cluster
/// are rarely written.
#[derive(Debug)]
pub(crate) struct Rules {
    pub rules: Box<[Rule]>,
    compiled: OnceLock<Box<[Compiled]>>,
}

impl Rules {
    pub(crate) fn new(schema: Props<'_>) -> Option<Box<Rules>> {
        let rules: Box<[Rule]> = schema.rules().iter().map(|rule| Rule::new(rule, schema)).collect();
        let compiled = OnceLock::new();
        (!rules.is_empty()).then(|| Box::new(Rules { rules, compiled }))
    }

    /// Returns each CEL rule with its compiled program, compiling the rules on the first call. `resource` says whether `node` is the schema
    /// of a whole Kubernetes object.
    pub(crate) fn compiled(
        &self,
        node: &Node,
        resource: bool,
        features: Features,
    ) -> impl Iterator<Item = (&Rule, &Compiled)> {
        let compiled = self.compiled.get_or_init(|| {
            let compile = |rule| COMPILATION.with([]).time(|| compile(rule, node, resource, features));
            self.rules.iter().map(compile).collect()
        });
        self.rules.iter().zip(compiled)
    }
}

fn compile(rule: &Rule, node: &Node, resource: bool, features: Features) -> Compiled {
    with_environment(node, resource, rule, features, |environment| {
        let Some(environment) = environment else {
            let program = Err("failed to convert to declType for CEL validation rules".to_owned());
            return Compiled { program, message: None, reads_old: false };
        };
        let checked = environment.check(&rule.expression);
        let message = match &*rule.message_expression {
            "" => None,
            text => environment.check(text).ok().and_then(|checked| checked.program().ok()),
        };
        Compiled {
            reads_old: checked.as_ref().is_ok_and(|checked| checked.reads("oldSelf")),
            program: match checked {
                Ok(checked) => checked.program().map_err(|error| error.to_string()),
                Err(issues) => Err(issues.to_string()),
            },
            message,
        }
    })
}

/// Calls `use_it` with the CEL environment of a rule at `node`, or with `None` if the node has no type.
pub(crate) fn with_environment<T>(
    node: &Node,
    resource: bool,
    rule: &Rule,
    features: Features,
    use_it: impl FnOnce(Option<Environment<'_>>) -> T,
) -> T {
    let whole = Resource(node);
    let schema: &dyn cel::Schema = if resource || node.flags.embedded { &whole } else { node };
    use_it(Environment::for_rule(schema, rule.optional_old == Some(true), features.version()))
}

impl cel::Schema for Node {
    fn shape(&self) -> Shape<'_> {
        match self.types {
            Types::OBJECT => match &self.additional {
                Additional::Schema(values) => Shape::Map(&**values),
                _ => Shape::Object,
            },
            Types::ARRAY => match &self.items {
                Some(items) => Shape::List(&**items, list_kind(self)),
                None => Shape::Unknown,
            },
            Types::STRING => match self.format {
                Some(Format::Byte) => Shape::Bytes,
                Some(Format::Duration) => Shape::Duration,
                Some(Format::Date) => Shape::Date,
                Some(Format::DateTime) => Shape::DateTime,
                _ => Shape::String,
            },
            Types::NUMBER => Shape::Number,
            Types::INTEGER => Shape::Integer,
            Types::BOOLEAN => Shape::Boolean,
            Types::INT_OR_STRING => Shape::IntOrString,
            _ => Shape::Unknown,
        }
    }

    fn property(&self, name: &str) -> Option<&dyn cel::Schema> {
        let property: &Arc<Node> = Node::property(self, name)?;
        Some(&**property)
    }

    fn for_each_required(&self, call: &mut dyn FnMut(&str, &dyn cel::Schema)) {
        for check in &self.checks {
            let Check::Required(names) = check else {
                continue;
            };
            for name in names {
                if let Some(property) = Node::property(self, name)
                    && property.default.is_none()
                {
                    call(name, &**property);
                }
            }
        }
    }

    fn is_nullable(&self) -> bool {
        self.flags.nullable
    }

    fn is_embedded_resource(&self) -> bool {
        self.flags.embedded
    }

    fn max_size(&self) -> Option<i64> {
        self.checks.iter().find_map(|check| match (check, self.types) {
            (Check::MaxLength(most), Types::STRING | Types::INT_OR_STRING)
            | (Check::MaxItems(most), Types::ARRAY)
            | (Check::MaxProperties(most), Types::OBJECT) => Some(*most),
            _ => None,
        })
    }

    fn longest_choice(&self) -> Option<usize> {
        self.checks.iter().find_map(|check| match check {
            Check::Enum(choices) => choices.iter().filter_map(Value::as_str).map(str::len).max(),
            _ => None,
        })
    }
}

fn list_kind(node: &Node) -> ListKind<'_> {
    match node.list_type {
        Some(api_machinery::ListType::Set) => ListKind::Set,
        Some(api_machinery::ListType::Map) => ListKind::Map(&node.keys),
        _ => ListKind::Atomic,
    }
}
