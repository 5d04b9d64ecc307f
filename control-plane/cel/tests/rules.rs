//! Tests validation rules: their types, costs and values under a schema that the caller provides.

use std::collections::BTreeMap;

use cel::{Activation, Budget, Environment, LIMIT_PER_OBJECT, ListKind, Resource, Schema, Shape, Value};
use features::KubernetesVersion;
use serde_json::{Value as Json, json};

/// A test schema that is backed by its OpenAPI JSON.
struct Node {
    json: Json,
    parts: BTreeMap<String, Node>,
    items: Option<Box<Node>>,
    keys: Vec<String>,
}

impl Node {
    fn new(json: Json) -> Node {
        let part = |(name, json): (&String, &Json)| (name.clone(), Node::new(json.clone()));
        let properties = json["properties"].as_object().into_iter().flatten();
        let items = [&json["items"], &json["additionalProperties"]];
        let items = items.into_iter().find(|items| items.is_object());
        let keys = json["x-kubernetes-list-map-keys"].as_array().into_iter().flatten();
        Node {
            parts: properties.map(part).collect(),
            items: items.map(|items| Box::new(Node::new(items.clone()))),
            keys: keys.filter_map(Json::as_str).map(str::to_owned).collect(),
            json,
        }
    }
}

impl Schema for Node {
    fn shape(&self) -> Shape<'_> {
        match (self.json["type"].as_str(), self.json["format"].as_str(), &self.items) {
            (Some("object"), _, Some(values)) => Shape::Map(&**values),
            (Some("object"), ..) => Shape::Object,
            (Some("array"), _, Some(items)) => Shape::List(
                &**items,
                match self.json["x-kubernetes-list-type"].as_str() {
                    Some("set") => ListKind::Set,
                    Some("map") => ListKind::Map(&self.keys),
                    _ => ListKind::Atomic,
                },
            ),
            (Some("string"), Some("date-time"), _) => Shape::DateTime,
            (Some("string"), Some("duration"), _) => Shape::Duration,
            (Some("string"), Some("date"), _) => Shape::Date,
            (Some("string"), Some("byte"), _) => Shape::Bytes,
            (Some("string"), ..) => Shape::String,
            (None, ..) if self.json["x-kubernetes-int-or-string"] == true => Shape::IntOrString,
            (Some("integer"), ..) => Shape::Integer,
            (Some("number"), ..) => Shape::Number,
            (Some("boolean"), ..) => Shape::Boolean,
            _ => Shape::Unknown,
        }
    }

    fn property(&self, name: &str) -> Option<&dyn Schema> {
        self.parts.get(name).map(|part| part as &dyn Schema)
    }

    fn for_each_required(&self, call: &mut dyn FnMut(&str, &dyn Schema)) {
        for name in self.json["required"].as_array().into_iter().flatten().filter_map(Json::as_str) {
            call(name, &self.parts[name]);
        }
    }

    fn is_nullable(&self) -> bool {
        self.json["nullable"] == true
    }

    fn longest_choice(&self) -> Option<usize> {
        let choices = self.json["enum"].as_array()?.iter();
        choices.filter_map(Json::as_str).map(str::len).max()
    }

    fn max_size(&self) -> Option<i64> {
        ["maxLength", "maxItems", "maxProperties"].iter().find_map(|field| self.json[field].as_i64())
    }
}

fn schema() -> Node {
    Node::new(json!({
        "type": "object",
        "properties": {
            "spec": {
                "type": "object",
                "required": ["min"],
                "properties": {
                    "min": {"type": "integer"},
                    "max": {"type": "integer"},
                    "share": {"type": "number"},
                    "since": {"type": "string", "format": "date-time"},
                    "kube-api": {"type": "string", "maxLength": 10},
                    "namespace": {"type": "string"},
                    "names": {"type": "array", "maxItems": 10, "x-kubernetes-list-type": "set", "items": {"type": "string", "maxLength": 20}},
                    "ports": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["port"], "items": {
                        "type": "object", "properties": {"port": {"type": "integer"}, "name": {"type": "string"}}}},
                    "labels": {"type": "object", "additionalProperties": {"type": "string"}},
                },
            },
        },
    }))
}

#[track_caller]
fn check(rule: &str, expected: &str) {
    let schema = schema();
    let root = Resource(&schema);
    let environment = Environment::for_rule(&root, false, KubernetesVersion::NEWEST).expect("an object has a type");
    let found = match environment.check(rule) {
        Err(issues) => issues.to_string().lines().next().unwrap_or_default().to_owned(),
        Ok(checked) => {
            let new = json!({"apiVersion": "a/v1", "kind": "A", "metadata": {"name": "n", "labels": {}}, "spec": {
                "min": 1, "max": null, "share": 1, "since": "2024-01-01T00:00:00Z", "kube-api": "x", "namespace": "y",
                "names": ["a", "b"], "ports": [{"port": 1, "name": "x"}, {"port": 2}], "labels": {"a": "b"}, "other": {}}});
            let mut old = new.clone();
            old["spec"]["names"] = json!(["b", "a"]);
            old["spec"]["ports"] = json!([{"port": 2}, {"port": 1, "name": "x"}]);
            let program = checked.program().expect("a program");
            let activation = Activation::new().json("self", &new, Some(&root)).json("oldSelf", &old, Some(&root));
            let result = program.evaluate(&activation, &mut Budget::new(LIMIT_PER_OBJECT));
            result.map_or_else(|error| error.to_string(), |value| format!("{value:?}"))
        }
    };
    assert_eq!(found, expected, "{rule}");
}

#[test]
fn values_in_a_cel_rule_have_the_types_that_their_schema_declares() {
    check("self.spec.min < 2 && self.spec.share == 1.0", "Bool(true)");
    check("self.spec.since.getFullYear() == 2024", "Bool(true)");
    check("self.spec.kube__dash__api + self.spec.namespace == 'xy'", "Bool(true)");
    check("has(self.spec.max)", "Bool(false)");
    check("self.metadata.name == 'n' && self.kind == 'A'", "Bool(true)");
    check("self.spec.labels.all(k, self.spec.labels[k] == 'b')", "Bool(true)");
    check("self.spec.names == oldSelf.spec.names", "Bool(true)");
    check("self.spec.ports == oldSelf.spec.ports", "Bool(true)");
    check("(self.spec.names + ['a', 'c']).size() == 3", "Bool(true)");
    check("self == oldSelf", "Bool(true)");
}

#[test]
fn cel_compile_errors_are_reported_with_their_line_and_column() {
    check(
        "self.spec.min == 'a'",
        "ERROR: <input>:1:15: found no matching overload for '_==_' applied to '(int, string)'",
    );
    check("self.spec.nope", "ERROR: <input>:1:10: undefined field 'nope'");
    check("self.metadata.labels.size() == 0", "ERROR: <input>:1:14: undefined field 'labels'");
    check("self.spec.kube-api == 'x'", "ERROR: <input>:1:10: undefined field 'kube'");
}

#[test]
fn estimated_cost_of_a_cel_rule_depends_on_the_size_limits_in_the_schema() {
    let schema = schema();
    let environment = Environment::for_rule(&schema, false, KubernetesVersion::NEWEST).expect("an object has a type");
    let cost = |rule: &str| environment.check(rule).expect("a rule").cost().max;
    assert_eq!(cost("self.spec.min > 1"), 4);
    assert!(cost("self.spec.names.all(n, n.contains('a'))") < 1000);
    assert!(cost("self.spec.ports.all(p, self.spec.ports.exists(q, p != q))") > 1_000_000);
}

#[test]
fn estimated_costs_of_cel_rules_match_upstream() {
    let schema = Node::new(serde_json::from_str(include_str!("costs.json")).expect("JSON"));
    // The oldest version is the closest to that of the recording.
    let environment = Environment::for_rule(&schema, false, KubernetesVersion::OLDEST).expect("an object has a type");
    let rows = include_str!("costs.txt").lines();
    let mut wrong = Vec::new();
    for row in rows.filter(|row| !row.is_empty() && !row.starts_with('#')) {
        let (expected, rule) = row.split_once(' ').expect("two columns");
        let found = match environment.check(rule.trim()).map(|rule| rule.cost().max) {
            Ok(cost @ ..4996) => cost.to_string(),
            Ok(..990_000) => "large".to_owned(),
            Ok(_) => "unbounded".to_owned(),
            Err(issues) => issues.to_string(),
        };
        if found != expected {
            wrong.push(format!("{row}: found {found}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn cel_cost_estimate_assumes_that_a_part_of_a_url_is_no_longer_than_the_url() {
    let schema = Node::new(json!({"type": "string", "maxLength": 100}));
    let environment = Environment::for_rule(&schema, false, KubernetesVersion::NEWEST).expect("a string has a type");
    let rule = environment.check("url(self).getHost().matches('^a+$')");
    assert!(rule.expect("a rule").cost().max < 1000);
}

#[test]
fn object_built_by_a_cel_mutation_expression_converts_to_json() {
    let environment = Environment::new(KubernetesVersion::NEWEST).with_patches();
    let checked = environment.check("Object{spec: Object.spec{replicas: 3, names: ['a']}}").expect("compiles");
    let program = checked.program().expect("a program");
    let activation = Activation::new();
    let value = program.evaluate(&activation, &mut Budget::new(LIMIT_PER_OBJECT)).expect("a value");
    assert_eq!(value.check_message_names(), Ok(()));
    assert_eq!(value.to_json().expect("JSON"), json!({"spec": {"replicas": 3, "names": ["a"]}}));
    assert!(matches!(value, Value::Message(_)));
}

#[test]
fn cel_list_of_type_set_does_not_equal_a_list_of_the_same_length_with_a_duplicate_item() {
    check("self.spec.names == ['a', 'a']", "Bool(false)");
    check("self.spec.names == ['b', 'a']", "Bool(true)");
}
