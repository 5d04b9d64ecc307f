//! Determines which fields of a stored custom resource must be parsed to process an update that leaves them unchanged.
//!
//! A stored field is already pruned and defaulted, and validation ratcheting tolerates errors in unchanged fields. So an unchanged field
//! matters only to the checks that do not ratchet, and to the constraints on an enclosing object that inspect its fields.

use super::compiled::{Check, Child, Node};

/// How much of a field in a stored custom resource must be parsed to process an update that leaves the field unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// A stored field that an update leaves unchanged does not need to be parsed. The update would have the same result if the field held
    /// an arbitrary string in both the old and the new object.
    Nothing,
    /// Only parts of the stored value must be read to process an update that leaves the value unchanged. If the value is an object, a
    /// separate `Need` for each of its fields says how much of that field must be read.
    Parts,
    Whole,
}

/// Returns how much of the value at `path` validation needs to see: all of it, parts of it, or nothing. `path` names fields of nested
/// objects, and never list items.
pub(super) fn need(root: &Node, path: &[&str]) -> Need {
    if let ["apiVersion" | "kind" | "metadata", ..] = path {
        return Need::Whole;
    }
    let mut node = root;
    for name in path {
        if reads_members(node) {
            return Need::Whole;
        }
        node = match node.child(name) {
            Child::Property(below) | Child::Entry(below) => below,
            Child::Unknown if node.flags.preserve => return Need::Nothing,
            Child::Any | Child::Unknown => return Need::Whole,
        };
    }
    // Rules warn about unchanged values, embedded resources never ratchet, and one old duplicate excuses all new ones.
    if node.flags.rules || node.flags.embeds || node.flags.unique { Need::Parts } else { Need::Nothing }
}

/// Returns whether the schema `node` of an object has a constraint that depends on the values of the object's fields, and not only on their
/// names or their number.
fn reads_members(node: &Node) -> bool {
    let reads_only_names =
        |check: &Check| matches!(check, Check::Required(_) | Check::MinProperties(_) | Check::MaxProperties(_));
    node.rules.is_some() || node.flags.embedded || !node.checks.iter().all(reads_only_names)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::Schema;

    #[test]
    fn custom_resource_update_parses_an_unchanged_value_only_if_validation_reads_it() {
        let list = json!({"type": "array", "items": {"type": "string"}});
        let set = json!({"type": "array", "items": {"type": "string"}, "x-kubernetes-list-type": "set"});
        let schema = Schema::of_document(&json!({"type": "object", "properties": {
            "metadata": {"type": "object"},
            "plain": {"type": "object", "required": ["list"], "properties": {"list": list}},
            "sets": {"type": "object", "properties": {"list": list, "set": set}},
            "ruled": {"type": "object", "x-kubernetes-validations": [{"rule": "true"}], "properties": {"list": list}},
            "either": {"type": "object", "anyOf": [{"required": ["list"]}], "properties": {"list": list}},
            "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
            "embedded": {"type": "object", "x-kubernetes-embedded-resource": true, "properties": {"list": list}},
        }}));
        for (path, expect) in [
            ("metadata", Need::Whole),
            ("unknown", Need::Whole),
            ("plain", Need::Nothing),
            ("plain.list", Need::Nothing),
            ("sets", Need::Parts),
            ("sets.list", Need::Nothing),
            ("sets.set", Need::Parts),
            ("ruled", Need::Parts),
            ("ruled.list", Need::Whole),
            ("either", Need::Nothing),
            ("either.list", Need::Whole),
            ("free.any.depth", Need::Nothing),
            ("embedded", Need::Parts),
            ("embedded.list", Need::Whole),
        ] {
            let steps: Vec<&str> = path.split('.').collect();
            assert_eq!(need(schema.node(), &steps), expect, "{path}");
        }
    }
}
