//! Tests that validating only the changed parts of an updated object gives the same errors as validating the whole object.

use proptest::collection::vec;
use proptest::option::of;
use proptest::prelude::*;
use serde_json::json;

use super::*;
use crate::Schema;

/// Returns a proptest strategy that generates schemas for an object with the two integer fields `a` and `b`.
fn pair_schema() -> impl Strategy<Value = Value> {
    let small = |name: &str| json!({"properties": {name: {"maximum": 0}}});
    prop::sample::select(vec![
        json!({}),
        json!({"required": ["a"]}),
        json!({"anyOf": [small("a"), small("b")]}),
        json!({"oneOf": [small("a"), small("b")]}),
        json!({"allOf": [small("a"), small("b")]}),
        json!({"not": small("a")}),
    ])
    .prop_map(|mut schema| {
        let number = json!({"type": "integer", "maximum": 1});
        schema["type"] = "object".into();
        schema["properties"] = json!({"a": number, "b": number});
        schema
    })
}

fn pair() -> impl Strategy<Value = Value> {
    (of(0..3), 0..3).prop_map(|(a, b)| match a {
        Some(a) => json!({"a": a, "b": b}),
        None => json!({"b": b}),
    })
}

fn object() -> impl Strategy<Value = Value> {
    (pair(), vec(pair(), 0..3), vec(pair(), 0..2))
        .prop_map(|(one, keyed, atomic)| json!({"one": one, "keyed": keyed, "atomic": atomic}))
}

proptest! {
    #[test]
    fn validation_reports_the_same_errors_whether_or_not_it_skips_unchanged_values(
        pair in pair_schema(),
        old in object(),
        other in object(),
        changed in vec("one|keyed|atomic", 0..3),
    ) {
        let schema = Schema::of_document(&json!({"type": "object", "properties": {
            "one": pair,
            "keyed": {"type": "array", "items": pair, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["b"]},
            "atomic": {"type": "array", "items": pair},
        }}));
        let mut new = old.clone();
        for name in &changed {
            new[name] = other[name].clone();
        }
        let (mut quick, mut whole) = (FieldErrors::new(), FieldErrors::new());
        check(schema.node(), &new, Some(&old), "", Features::NEWEST, &mut quick);
        check_whole(schema.node(), &new, Some(&old), "", Features::NEWEST, &mut whole);
        let texts = |errors: &FieldErrors| Vec::from_iter(errors.iter().map(ToString::to_string));
        prop_assert_eq!(texts(&quick), texts(&whole));
    }
}

/// Checks that `anyOf`, `oneOf`, `allOf` and `not` are evaluated on the whole of a changed object, including its unchanged fields. The
/// expected results are those of kube-apiserver 1.36.
#[test]
fn ratcheting_does_not_skip_unchanged_fields_under_any_of_one_of_all_of_or_not() {
    let small = |name: &str| json!({"properties": {name: {"maximum": 1}}});
    let both = json!([small("a"), small("b")]);
    let pairs = [(0, 0), (0, 1), (0, 2), (2, 0), (2, 1), (2, 2)];
    for (keyword, branches, valid) in [
        ("anyOf", &both, [true, true, true, true, true, false]),
        ("oneOf", &both, [false, false, true, true, true, false]),
        ("allOf", &both, [true, true, false, false, false, false]),
        ("not", &small("a"), [false, false, false, true, true, true]),
    ] {
        let number = json!({"type": "integer"});
        let mut schema = json!({"type": "object", "properties": {"a": number, "b": number}});
        schema[keyword] = branches.clone();
        let schema = Schema::of_document(&schema);
        let objects = pairs.map(|(a, b)| json!({"a": a, "b": b}));
        for old in &objects {
            for (new, is_valid) in objects.iter().zip(valid) {
                let mut errors = FieldErrors::new();
                check(schema.node(), new, Some(old), "", Features::NEWEST, &mut errors);
                let expect = is_valid || new == old;
                assert_eq!(errors.is_empty(), expect, "{keyword}: {old} to {new}");
            }
        }
    }
}
