//! Generates CRDs from a number. They have nested schemas that consist mostly of descriptions, like those generated from an operator's
//! types.

use serde_json::{Map, Value, json};
use testbed::Random;

/// The total size in bytes of the field schemas in one of the CRDs that the benchmark generates.
const SIZE: usize = 73_000;
/// The nesting depth of the objects below `spec` and `status` in the CRDs that the benchmark generates.
const DEPTH: usize = 4;
const GROUP_SIZE: usize = 10;
const WORDS: [&str; 24] = [
    "access",
    "address",
    "backup",
    "bucket",
    "certificate",
    "cluster",
    "container",
    "endpoint",
    "interval",
    "key",
    "limit",
    "network",
    "node",
    "policy",
    "provider",
    "region",
    "replica",
    "secret",
    "selector",
    "storage",
    "template",
    "timeout",
    "version",
    "volume",
];

/// Generates a CRD. The same `number` always gives the same CRD.
pub fn crd(number: usize) -> Value {
    let mut random = Random::new(number as u64);
    let group = format!("g{}.bench.example.com", number / GROUP_SIZE);
    let (plural, kind) = (format!("parts{number}"), format!("Part{number}"));
    let mut spec = object(&mut random, DEPTH, SIZE * 2 / 3);
    spec["properties"]["mode"] = json!({"type": "string", "enum": ["Fixed", "Free"], "default": "Free"});
    spec["properties"]["size"] = json!({"type": "integer", "minimum": 1});
    spec["x-kubernetes-validations"] = json!([{
        "rule": "self.mode != 'Fixed' || has(self.size)", "message": "the mode Fixed needs a size",
    }]);
    let schema = json!({"type": "object", "required": ["spec"], "properties": {
        "apiVersion": {"type": "string"}, "kind": {"type": "string"}, "metadata": {"type": "object"},
        "spec": spec,
        "status": object(&mut random, DEPTH, SIZE / 3),
    }});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.{group}")},
        "spec": {
            "group": group, "scope": "Namespaced",
            "names": {
                "plural": plural, "singular": format!("part{number}"), "kind": kind,
                "listKind": format!("{kind}List"), "categories": ["bench"],
            },
            "versions": [{
                "name": "v1", "served": true, "storage": true, "subresources": {"status": {}},
                "additionalPrinterColumns": [{"name": "Mode", "type": "string", "jsonPath": ".spec.mode"}],
                "schema": {"openAPIV3Schema": schema},
            }],
        },
    })
}

/// Generates the schema of an object whose fields take about `size` bytes.
pub fn object(random: &mut Random, depth: usize, size: usize) -> Value {
    let mut properties = Map::new();
    let mut written = 0;
    while written < size {
        let field = field(random, depth);
        written += field.to_string().len();
        let name = format!("{}{}", random.pick(&WORDS), properties.len());
        properties.insert(name, field);
    }
    json!({"type": "object", "description": description(random), "properties": properties})
}

fn field(random: &mut Random, depth: usize) -> Value {
    let kinds = if depth == 0 { 7 } else { 9 };
    let mut field = match random.below(kinds) {
        0 => json!({"type": "string", "maxLength": 253, "pattern": "^[a-z0-9.-]*$"}),
        1 => json!({"type": "string", "enum": WORDS[random.index(12)..][..5]}),
        2 => json!({"type": "integer", "format": "int32", "minimum": 0, "maximum": 65535}),
        3 => json!({"type": "boolean"}),
        4 => json!({
            "anyOf": [{"type": "integer"}, {"type": "string"}], "x-kubernetes-int-or-string": true,
        }),
        5 => json!({"type": "object", "additionalProperties": {"type": "string"}}),
        6 => {
            json!({"type": "array", "items": {"type": "string"}, "x-kubernetes-list-type": "atomic"})
        }
        7 => {
            let mut items = object(random, depth - 1, 600 * depth);
            items["properties"]["name"] = json!({"type": "string"});
            items["required"] = json!(["name"]);
            json!({
                "type": "array", "items": items,
                "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
            })
        }
        _ => object(random, depth - 1, 600 * depth),
    };
    field["description"] = description(random).into();
    field
}

fn description(random: &mut Random) -> String {
    let words = random.between(8, 40);
    let words: Vec<&str> = (0..words).map(|_| *random.pick(&WORDS)).collect();
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn generated_crds_differ_and_are_as_large_as_real_ones() {
        let all: Vec<String> = (0..50).map(|n| crd(n).to_string()).collect();
        for text in &all {
            assert!((70_000..85_000).contains(&text.len()), "{}", text.len());
        }
        assert_eq!(all.iter().collect::<HashSet<_>>().len(), all.len());
        assert_eq!(all[7], crd(7).to_string());
    }
}
