//! Tests that compiled label and field selectors match the same objects as evaluating the selectors term by term.

use api_machinery::KindTable;
use auth::RequestInfo;
use features::Features;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::storage::store::Entry;

fn cached(object: &Value) -> CachedObject {
    let entry = Entry {
        key: Default::default(),
        value: object.to_string().into(),
        create_revision: 1,
        mod_revision: 1,
        lease: 0,
    };
    let text = |field: &str| object["metadata"][field].as_str().unwrap_or_default();
    let key = format!("{}/{}", text("namespace"), text("name"));
    CachedObject::new(key.into(), &entry).expect("an object")
}

fn pods() -> std::sync::Arc<Kind> {
    let table = KindTable::of(Features::NEWEST);
    table.group_resource("", "pods").expect("pods").clone()
}

const LABEL_TERMS: [&str; 14] = [
    "a",
    "!a",
    "a=1",
    "a==2",
    "a!=1",
    "a in (1,2)",
    "a in (2,x)",
    "a notin (1,x)",
    "a>1",
    "a<9",
    "b",
    "!b",
    "b=x",
    "b!=x",
];
const FIELD_TERMS: [&str; 10] = [
    "metadata.name=p",
    "metadata.name!=p",
    "metadata.namespace=n",
    "metadata.namespace!=n",
    "spec.nodeName=x",
    "spec.nodeName!=x",
    "spec.nodeName=",
    "status.phase=Running",
    "status.phase!=Running",
    "spec.hostNetwork=false",
];

proptest! {
    /// Authorization and the audit log must see the same object name that a list or watch selects.
    #[test]
    fn request_info_and_selection_extract_the_same_object_name_from_a_field_selector(
        fields in prop::collection::vec(prop::sample::select(&FIELD_TERMS[..]), 0..5),
    ) {
        let fields = fields.join(",");
        let selection = Selection::new(&pods(), "", &fields).expect("a selection");
        let query = format!("fieldSelector={}", fields.replace('=', "%3D"));
        let info = RequestInfo::parse(&http::Method::GET, "/api/v1/pods", &query);
        prop_assert_eq!(info.name, selection.name().unwrap_or_default());
    }

    #[test]
    fn compiled_label_and_field_selectors_match_the_same_objects_as_uncompiled_ones(
        labels in prop::collection::vec(prop::sample::select(&LABEL_TERMS[..]), 0..5),
        fields in prop::collection::vec(prop::sample::select(&FIELD_TERMS[..]), 0..4),
        a in prop::option::of(prop::sample::select(vec!["", "1", "2", "7", "10", "x"])),
        b in prop::option::of(prop::sample::select(vec!["x", "y"])),
        name in prop::sample::select(vec!["p", "q"]),
        node in prop::option::of(prop::sample::select(vec!["x", "y"])),
        phase in prop::sample::select(vec!["Running", "Pending"]),
    ) {
        let (labels, fields) = (labels.join(","), fields.join(","));
        let mut object = json!({
            "metadata": {"name": name, "namespace": "n", "labels": {"c": "1"}},
            "spec": {}, "status": {"phase": phase},
        });
        for (key, value) in [("a", a), ("b", b)] {
            if let Some(value) = value {
                object["metadata"]["labels"][key] = value.into();
            }
        }
        if let Some(node) = node {
            object["spec"]["nodeName"] = node.into();
        }
        let kind = pods();
        let selection = Selection::new(&kind, &labels, &fields).expect("valid");
        let plain = LabelSelector::parse(&labels).expect("valid");
        let bound = FieldSelector::parse(&fields).expect("valid").bind(&kind).expect("known");
        let expect = plain.matches(&object["metadata"]["labels"]) && bound.matches(&object);
        prop_assert_eq!(selection.matches(&cached(&object)), expect, "{} {}", labels, fields);
        prop_assert_eq!(selection.is_everything(), labels.is_empty() && fields.is_empty());
    }
}

#[test]
fn selectors_with_too_many_terms_are_rejected_but_many_values_are_accepted() {
    let kind = pods();
    let join =
        |count: usize, term: &dyn Fn(usize) -> String| -> String { (0..count).map(term).collect::<Vec<_>>().join(",") };
    let terms = join(TERMS_LIMIT + 1, &|i| format!("a{i}!=b"));
    let refused = Selection::new(&kind, &terms, "").expect_err("too many");
    assert_eq!(
        (refused.code, refused.message.as_str()),
        (
            400,
            "labelSelector has 1001 terms, the limit is 1000: write values of the same key as one term, KEY in (A, B)"
        )
    );
    let fields = join(TERMS_LIMIT + 1, &|i| format!("metadata.name!=b{i}"));
    assert!(Selection::new(&kind, "", &fields).is_err());
    let values = format!("a in ({})", join(8 * TERMS_LIMIT, &|i| format!("v{i}")));
    let selection = Selection::new(&kind, &values, "").expect("a set may be large");
    let object = |value: &str| cached(&json!({"metadata": {"labels": {"a": value}}}));
    assert!(selection.matches(&object("v7999")) && !selection.matches(&object("w")));
}
