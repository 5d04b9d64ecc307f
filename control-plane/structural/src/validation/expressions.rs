//! Validates the CEL expressions of a schema's rules: they must compile, and stay within the cost limits.

use api_machinery::{FieldError, FieldErrors, FieldPath};
use cel::{Checked, Schema as _};
use features::Features;

use super::internal_form;
use crate::props::{Additional, Props};
use crate::schema::{Node, Rule, with_environment};

/// The limit on the estimated worst-case cost of one CEL validation rule in a CRD.
const MAX_COST: u64 = 10_000_000;
/// The limit on the estimated total cost of all CEL validation rules in a CRD's schema.
const MAX_TOTAL_COST: u64 = 100_000_000;
/// The maximum size of a request, in bytes.
const MAX_REQUEST_BYTES: i64 = 3 * 1024 * 1024;
/// How many of a CRD's most expensive CEL rules are named in the errors when the total cost of all rules exceeds its limit.
const MAX_NAMED: usize = 4;

/// Validates the CEL expressions of a schema and of all its nested schemas. If `unchanged` is set, the cost limit for a single expression
/// is not enforced.
pub(super) fn validate(
    schema: Props<'_>,
    root: &Node,
    path: &FieldPath<'_>,
    unchanged: bool,
    features: Features,
    errors: &mut FieldErrors,
) {
    let mut walk = Walk { errors, limited: !unchanged, total: 0, expensive: Vec::new(), features };
    let location = Location { times: Some(1), unrelated: None, root: true };
    walk.schema(schema, root, path, location);
    let (total, expensive) = (walk.total, walk.expensive);
    if total > MAX_TOTAL_COST {
        for (_, field) in expensive {
            let detail = "contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema";
            errors.push(FieldError::forbidden(&FieldPath::root(&field), detail));
        }
        let what = "x-kubernetes-validations estimated rule cost total for entire OpenAPIv3 schema";
        errors.push(FieldError::forbidden(path, too_expensive(what, total, MAX_TOTAL_COST)));
    }
}

/// The facts about a schema's position within the root schema that affect its CEL validation rules, such as how often its values can occur
/// in an object.
#[derive(Clone, Copy)]
struct Location<'p> {
    /// The maximum number of values in one custom resource that this nested schema can apply to, or `None` if an enclosing list or map has
    /// no size limit.
    times: Option<u64>,
    /// The path of an enclosing list whose items cannot be matched with their values before an update, if there is one. CEL rules within
    /// such a list may not use `oldSelf`.
    unrelated: Option<&'p FieldPath<'p>>,
    root: bool,
}

struct Walk<'a> {
    errors: &'a mut FieldErrors,
    /// Whether the limit on the estimated cost of a single CEL expression is enforced.
    limited: bool,
    total: u64,
    expensive: Vec<(u64, String)>,
    features: Features,
}

impl Walk<'_> {
    fn schema(&mut self, schema: Props<'_>, node: &Node, path: &FieldPath<'_>, location: Location<'_>) {
        if !node.flags.rules || self.errors.is_full() {
            return;
        }
        let times = |most: Option<i64>| {
            let most = u64::try_from(most?.max(0)).ok()?;
            Some(location.times?.saturating_mul(most))
        };
        let below = Location { root: false, ..location };
        let properties = path.child("properties");
        for (name, property) in schema.properties() {
            if let Some(node) = node.property(name) {
                self.schema(property, node, &properties.key(name), below);
            }
        }
        if let (Some(Additional::Schema(values)), Some(node)) = (schema.additional(), node.entry()) {
            let times = times(schema.integer("maxProperties"));
            let below = Location { times, ..below };
            self.schema(values, node, &path.child("additionalProperties"), below);
        }
        if let (Some(items), Some(node)) = (schema.schema("items"), &node.items) {
            let related = schema.list_type() == Some("map");
            let below = Location {
                times: times(schema.integer("maxItems")),
                unrelated: below.unrelated.or((!related).then_some(path)),
                root: false,
            };
            self.schema(items, node, &path.child("items"), below);
        }
        let rules = path.child("x-kubernetes-validations");
        let expressions = node.rules.as_ref().map_or(&[][..], |rules| &rules.rules[..]);
        for (index, (rule, given)) in expressions.iter().zip(schema.rules()).enumerate() {
            self.rule(rule, Props(given), node, &rules.index(index), location);
        }
    }

    fn rule(&mut self, rule: &Rule, given: Props<'_>, node: &Node, path: &FieldPath<'_>, location: Location<'_>) {
        let (rule_path, message_path) = (path.child("rule"), path.child("messageExpression"));
        let reject =
            |path: &FieldPath<'_>, detail: String| FieldError::invalid(path, internal_form::rule(given.0), detail);
        let reads_old = with_environment(node, location.root, rule, self.features, |environment| {
            let Some(environment) = environment else {
                let detail = "internal error: failed to construct type information for x-kubernetes-validations rules: unable to \
                              convert structural schema to CEL declarations";
                self.errors.push(FieldError::internal(path, detail));
                return false;
            };
            let checked = match check(environment.check(&rule.expression), "bool", "cel expression", "") {
                Ok(checked) => checked,
                Err(problem) => {
                    self.errors.push(reject(&rule_path, problem));
                    return false;
                }
            };
            self.cost("estimated rule cost", &checked, node, location, &rule_path);
            if !rule.message_expression.is_empty() {
                let message = environment.check(&rule.message_expression);
                match check(message, "string", "messageExpression", "messageExpression ") {
                    // Upstream does not multiply this one.
                    Ok(message) => self.observe("estimated messageExpression cost", message.cost().max, &message_path),
                    Err(problem) => self.errors.push(reject(&message_path, problem)),
                }
            }
            checked.reads("oldSelf")
        });
        if let (true, Some(list)) = (reads_old, location.unrelated) {
            let detail = format!("oldSelf cannot be used on the uncorrelatable portion of the schema within {list}");
            self.errors.push(FieldError::invalid(&rule_path, &*rule.expression, detail));
        }
        if let (false, Some(optional)) = (reads_old, rule.optional_old) {
            let detail = "may not be set if oldSelf is not used in rule";
            self.errors.push(FieldError::invalid(&path.child("optionalOldSelf"), optional, detail));
        }
    }

    fn cost(&mut self, what: &str, checked: &Checked<'_>, node: &Node, location: Location<'_>, path: &FieldPath<'_>) {
        let most = || (MAX_REQUEST_BYTES / (node.smallest_size() + 1)) as u64;
        let times = location.times.unwrap_or_else(most);
        self.observe(what, checked.cost().max.saturating_mul(times), path);
    }

    fn observe(&mut self, what: &str, cost: u64, path: &FieldPath<'_>) {
        if self.limited && cost > MAX_COST {
            let detail = too_expensive(what, cost, MAX_COST);
            self.errors.push(FieldError::forbidden(path, detail));
        }
        self.total = self.total.saturating_add(cost);
        if cost >= MAX_TOTAL_COST / 100 {
            self.expensive.push((cost, path.to_string()));
            self.expensive.sort_by_key(|(cost, _)| std::cmp::Reverse(*cost));
            self.expensive.truncate(MAX_NAMED);
        }
    }
}

/// Checks that a CEL expression compiled, has the result type `type_name`, and can be turned into a program. `name` is what a type error
/// calls the expression, and `before` is the prefix of the other error messages.
fn check<'s>(
    read: Result<Checked<'s>, cel::Issues>,
    type_name: &str,
    name: &str,
    before: &str,
) -> Result<Checked<'s>, String> {
    let checked = read.map_err(|issues| format!("{before}compilation failed: {issues}"))?;
    if checked.output().to_string() != type_name {
        return Err(format!("{name} must evaluate to a {type_name}"));
    }
    match checked.program() {
        Ok(_) => Ok(checked),
        Err(error) => Err(format!("{before}program instantiation failed: {error}")),
    }
}

fn too_expensive(what: &str, cost: u64, limit: u64) -> String {
    let factor = cost as f64 / limit as f64;
    let factor = match factor {
        factor if factor > 100.0 => "more than 100x".to_owned(),
        factor if factor < 1.5 => format!("{factor:.6}x"),
        factor => format!("{factor:.1}x"),
    };
    format!(
        "{what} exceeds budget by factor of {factor} (try simplifying the rule, or adding maxItems, maxProperties, and maxLength \
         where arrays, maps, and strings are declared)"
    )
}
