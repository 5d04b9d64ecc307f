//! Compiles the schema in a CRD into nodes. Equal nodes are shared, because real CRDs repeat the same types many times and their versions
//! differ little.

use std::collections::{HashMap, HashSet};
use std::fmt::Write;
use std::sync::Arc;

use api_machinery::ListType;
use serde_json::Value;

use super::compiled::{Additional, Check, Flags, Node, Types};
use super::complete::{prune, settle_numbers};
use super::default_size::Size;
use super::expression::Rules;
use super::format::Format;
use super::pattern::Pattern;
use crate::props::{self, Props};

/// Compiles the schemas of one CRD.
#[derive(Debug, Default)]
pub(crate) struct Compiler {
    /// The schema nodes compiled so far, keyed by a text that describes their content. That text identifies a child node by its memory
    /// address, which is enough because equal children are already shared.
    nodes: HashMap<String, Arc<Node>>,
    names: HashSet<Arc<str>>,
    patterns: HashMap<String, Arc<Pattern>>,
}

impl Compiler {
    pub(crate) fn node(&mut self, props: Props<'_>) -> Arc<Node> {
        let mut properties: Vec<(Arc<str>, Arc<Node>)> =
            props.properties().map(|(name, schema)| (self.name(name), self.node(schema))).collect();
        properties.sort_by(|(a, _), (b, _)| a.cmp(b));
        let additional = match props.additional() {
            None => Additional::Unset,
            Some(props::Additional::Allowed(true)) => Additional::Any,
            Some(props::Additional::Allowed(false)) => Additional::Forbidden,
            Some(props::Additional::Schema(schema)) => Additional::Schema(self.node(schema)),
        };
        let int_or_string = props.flag("x-kubernetes-int-or-string");
        let type_name = if int_or_string { "" } else { props.type_name() };
        let mut node = Node {
            types: if int_or_string { Types::INT_OR_STRING } else { Types::parse(type_name) },
            flags: Flags::default(),
            format: Format::parse(type_name, props.text("format")),
            list_type: match props.list_type() {
                Some("set") => Some(ListType::Set),
                Some("map") => Some(ListType::Map),
                Some(_) => Some(ListType::Atomic),
                None => None,
            },
            properties: properties.into(),
            additional,
            items: props.schema("items").map(|items| self.node(items)),
            default: None,
            default_size: Size::default(),
            keys: props.texts("x-kubernetes-list-map-keys").map(str::to_owned).collect(),
            checks: self.checks(props),
            rules: Rules::new(props),
        };
        node.flags = flags(props, &node);
        node.default = props.get("default").map(|default| {
            let mut default = default.clone();
            prune(&mut default, &node);
            settle_numbers(&mut default);
            Box::new(default)
        });
        if let Some(default) = &node.default {
            node.default_size = Size::filled(default, &node);
        }
        self.shared(node)
    }

    fn name(&mut self, name: &str) -> Arc<str> {
        if let Some(known) = self.names.get(name) {
            return known.clone();
        }
        let name: Arc<str> = name.into();
        self.names.insert(name.clone());
        name
    }

    fn pattern(&mut self, text: &str) -> Arc<Pattern> {
        if let Some(known) = self.patterns.get(text) {
            return known.clone();
        }
        let pattern = Arc::new(Pattern::new(text));
        self.patterns.insert(text.to_owned(), pattern.clone());
        pattern
    }

    fn checks(&mut self, props: Props<'_>) -> Box<[Check]> {
        let mut checks = Vec::new();
        for (name, make) in
            [("anyOf", Check::AnyOf as fn(Box<[Arc<Node>]>) -> Check), ("oneOf", Check::OneOf), ("allOf", Check::AllOf)]
        {
            let branches: Box<[Arc<Node>]> = props.schemas(name).map(|one| self.node(one)).collect();
            if !branches.is_empty() {
                checks.push(make(branches));
            }
        }
        checks.extend(props.schema("not").map(|not| Check::Not(self.node(not))));
        checks.extend(props.integer("maxLength").map(Check::MaxLength));
        checks.extend(props.integer("minLength").map(Check::MinLength));
        let pattern = Some(props.text("pattern")).filter(|text| !text.is_empty());
        checks.extend(pattern.map(|text| Check::Pattern(self.pattern(text))));
        checks.extend(props.number("multipleOf").map(Check::MultipleOf));
        checks.extend(
            props.number("minimum").map(|limit| Check::Minimum { limit, exclusive: props.flag("exclusiveMinimum") }),
        );
        checks.extend(
            props.number("maximum").map(|limit| Check::Maximum { limit, exclusive: props.flag("exclusiveMaximum") }),
        );
        checks.extend(props.integer("minItems").map(Check::MinItems));
        checks.extend(props.integer("maxItems").map(Check::MaxItems));
        checks.extend(props.flag("uniqueItems").then_some(Check::UniqueItems));
        if let choices @ [_, ..] = props.list("enum") {
            checks.push(Check::Enum(choices.into()));
        }
        checks.extend(props.integer("minProperties").map(Check::MinProperties));
        checks.extend(props.integer("maxProperties").map(Check::MaxProperties));
        let required: Box<[Arc<str>]> = props.texts("required").map(|name| self.name(name)).collect();
        if !required.is_empty() {
            checks.push(Check::Required(required));
        }
        checks.into()
    }

    /// Interns a node: returns an equal node that was compiled before, or else this one.
    fn shared(&mut self, node: Node) -> Arc<Node> {
        let content = content(&node).expect("writing to a String does not fail");
        self.nodes.entry(content).or_insert_with(|| Arc::new(node)).clone()
    }
}

fn flags(props: Props<'_>, node: &Node) -> Flags {
    let additional = match &node.additional {
        Additional::Schema(node) => Some(node),
        _ => None,
    };
    let mut below = node.properties.iter().map(|(_, node)| node).chain(additional).chain(&node.items);
    let embedded = props.flag("x-kubernetes-embedded-resource");
    let mut flags = Flags {
        nullable: props.flag("nullable"),
        preserve: props.flag("x-kubernetes-preserve-unknown-fields"),
        embedded,
        atomic_map: props.text("x-kubernetes-map-type") == "atomic",
        defaults: props.get("default").is_some(),
        embeds: embedded,
        unique: matches!(node.list_type, Some(ListType::Set | ListType::Map)),
        rules: !props.rules().is_empty(),
    };
    for child in below.by_ref() {
        flags.defaults |= child.flags.defaults;
        flags.embeds |= child.flags.embeds;
        flags.unique |= child.flags.unique;
        flags.rules |= child.flags.rules;
    }
    flags
}

/// Serializes the whole content of a schema node as text. Two nodes with the same text are equal.
fn content(node: &Node) -> Result<String, std::fmt::Error> {
    let mut out = String::new();
    let address = |node: &Arc<Node>| Arc::as_ptr(node) as usize;
    write!(out, "{} {:?} {:?} {:?} {:?}", node.types.bits(), node.flags, node.format, node.list_type, node.keys)?;
    for (name, child) in &node.properties {
        write!(out, "{name:?}{:x}", address(child))?;
    }
    match &node.additional {
        Additional::Schema(child) => write!(out, " +{:x}", address(child))?,
        other => write!(
            out,
            " {}",
            matches!(other, Additional::Any) as u8 + 2 * matches!(other, Additional::Forbidden) as u8
        )?,
    }
    if let Some(items) = &node.items {
        write!(out, " []{:x}", address(items))?;
    }
    if let Some(default) = &node.default {
        write!(out, " ={default}")?;
    }
    if let Some(rules) = &node.rules {
        write!(out, " {:?}", rules.rules)?;
    }
    for check in &node.checks {
        let (name, branches) = match check {
            Check::AnyOf(branches) => ("any", &branches[..]),
            Check::OneOf(branches) => ("one", &branches[..]),
            Check::AllOf(branches) => ("all", &branches[..]),
            Check::Not(branch) => ("not", std::slice::from_ref(branch)),
            Check::Pattern(pattern) => {
                write!(out, " ~{:?}", pattern.text())?;
                continue;
            }
            Check::Enum(choices) => {
                write!(out, " in{}", Value::Array(choices.to_vec()))?;
                continue;
            }
            plain => {
                write!(out, " {plain:?}")?;
                continue;
            }
        };
        write!(out, " {name}")?;
        for branch in branches {
            write!(out, ",{:x}", address(branch))?;
        }
    }
    Ok(out)
}
