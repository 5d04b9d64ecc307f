//! Reads the objects in the YAML that Helm has rendered. Helm accepts YAML that is not valid, so it parses such documents itself.

use api_machinery::{ObjectExt, ObjectMutExt};
use serde_json::Value;

use super::error::ChartError;
use super::program::Helm;
use crate::manifest::{collect, documents};
use crate::objects::ObjectId;

/// The annotation whose value `keep` stops Helm from deleting an object. An upgrade or a rollback reads it from the live object, and
/// `helm uninstall` from the manifest.
pub const RESOURCE_POLICY: &str = "helm.sh/resource-policy";

/// Objects with their ids. An id without a namespace has the release's.
pub type Objects = Vec<(ObjectId, Value)>;

/// Returns the objects in `text`, or `None` if they are not certain.
pub async fn objects(helm: &Helm<'_>, text: &str) -> Result<Option<Objects>, ChartError> {
    let (mut values, mut invalid) = (Vec::new(), Vec::new());
    for (_, document) in documents(text) {
        match parse(document) {
            Some(value) => values.push(value),
            None if may_be_several(document) => return Ok(None),
            None => invalid.push(document),
        }
    }
    if !invalid.is_empty() {
        let Some(parsed) = helm.parse_yaml(&invalid).await? else {
            return Ok(None);
        };
        values.extend(parsed);
    }
    Ok(flatten(values, &helm.release.namespace))
}

fn parse(document: &str) -> Option<Value> {
    let value = api_server::parse_yaml_leniently(document).ok()?;
    // Helm reads a name such as 4821e937 as text.
    (![value.name(), value.namespace()].contains(&".inf")).then_some(value)
}

/// Returns whether Helm may find further objects in a document, of which its YAML parser reads only the first. A forged record of a release
/// must not hide one that way.
fn may_be_several(document: &str) -> bool {
    document.contains("\n---") || document.trim_start().starts_with('{')
}

/// Replaces each list by its items. They lose their resource policy, because `helm uninstall` reads only that of the whole document.
fn flatten(values: Vec<Value>, namespace: &str) -> Option<Objects> {
    let mut objects = Vec::new();
    for value in values.into_iter().filter(|value| !value.kind().is_empty()) {
        let (first, is_kept) = (objects.len(), value.annotation(RESOURCE_POLICY) == Some("keep"));
        collect(0, value, &mut objects).ok()?;
        for object in objects.iter_mut().skip(first).filter(|_| !is_kept) {
            object.remove_field(&["metadata", "annotations", RESOURCE_POLICY]);
        }
    }
    let with_id = |object: Value| {
        let mut id = ObjectId::of(&object);
        if id.namespace.is_empty() {
            namespace.clone_into(&mut id.namespace);
        }
        (id, object)
    };
    Some(objects.into_iter().map(with_id).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn resource_policy_of_an_item_in_a_rendered_list_is_ignored() {
        let kept = json!({"kind": "Secret", "apiVersion": "v1", "metadata": {"name": "a", "annotations": {RESOURCE_POLICY: "keep"}}});
        let objects = flatten(vec![kept.clone(), json!({"kind": "List", "items": [kept]})], "shop").unwrap();
        let policies: Vec<_> = objects.iter().map(|(_, object)| object.annotation(RESOURCE_POLICY)).collect();
        assert_eq!(policies, [Some("keep"), None]);
    }

    #[test]
    fn document_in_which_helm_may_find_a_second_object_is_not_read() {
        for document in ["kind: Pod\nx: [cat, -]\n---#\nkind: Secret\n", "{\"kind\": \"Pod\"} {\"kind\": \"Secret\"}"] {
            assert!(parse(document).is_none() && may_be_several(document), "{document}");
        }
    }
}
