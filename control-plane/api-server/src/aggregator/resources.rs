//! Converts an aggregated server's resource list at `/apis/GROUP/VERSION` to the format of aggregated discovery.

use std::collections::BTreeSet;

use api_machinery::ObjectExt;
use serde_json::{Map, Value, json};

/// Converts an `APIResourceList` into the resources of aggregated discovery, in which subresources are nested in their parent resource.
pub(super) fn aggregated(group: &str, version: &str, list: &Value) -> Vec<Value> {
    let (subresources, resources): (Vec<&Value>, Vec<&Value>) =
        list.list(&["resources"]).iter().partition(|resource| resource.text(&["name"]).contains('/'));
    // Some APIs list only subresources. Their parent gets an entry without kind and verbs, which clients do not show.
    let mut parents: Vec<Value> = Vec::new();
    let mut known: BTreeSet<&str> = resources.iter().map(|resource| resource.text(&["name"])).collect();
    for part in &subresources {
        let (parent, _) = part.text(&["name"]).split_once('/').unwrap_or_default();
        if known.insert(parent) {
            parents.push(json!({"name": parent, "namespaced": part["namespaced"]}));
        }
    }
    let response_kind = |resource: &Value| {
        if resource.text(&["kind"]).is_empty() {
            return json!({"group": "", "version": "", "kind": ""});
        }
        let or = |field: &str, default: &str| match resource.text(&[field]) {
            "" => default.to_owned(),
            text => text.to_owned(),
        };
        json!({"group": or("group", group), "version": or("version", version), "kind": resource["kind"]})
    };
    let of = |plural: &str| -> Vec<Value> {
        let parts = subresources.iter().filter_map(|part| {
            let (owner, name) = part.text(&["name"]).split_once('/')?;
            let entry = || json!({"subresource": name, "responseKind": response_kind(part), "verbs": part["verbs"]});
            (owner == plural).then(entry)
        });
        parts.collect()
    };
    let whole = |resource: &Value| {
        let plural = resource.text(&["name"]);
        let scope = if resource.flag(&["namespaced"]) { "Namespaced" } else { "Cluster" };
        let mut entry = Map::new();
        let mut put = |field: &str, value: Value| {
            if !value.is_null() && value != json!([]) {
                entry.insert(field.to_owned(), value);
            }
        };
        put("resource", plural.into());
        put("responseKind", response_kind(resource));
        put("scope", scope.into());
        put("singularResource", resource.text(&["singularName"]).into());
        put("verbs", resource["verbs"].clone());
        put("shortNames", resource["shortNames"].clone());
        put("categories", resource["categories"].clone());
        put("subresources", of(plural).into());
        Value::Object(entry)
    };
    resources.iter().copied().chain(&parents).map(whole).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subresources_are_nested_under_their_resource_in_discovery() {
        let list = json!({"kind": "APIResourceList", "groupVersion": "wardle.example.com/v1", "resources": [
            {"name": "flunders", "singularName": "flunder", "namespaced": true, "kind": "Flunder",
             "verbs": ["get", "list"], "shortNames": ["fl"]},
            {"name": "flunders/scale", "singularName": "", "namespaced": true, "kind": "Scale", "verbs": ["get"],
             "group": "autoscaling", "version": "v1"},
            {"name": "fischers", "singularName": "fischer", "namespaced": false, "kind": "Fischer", "verbs": ["get"]},
        ]});
        let own = |kind: &str| json!({"group": "wardle.example.com", "version": "v1", "kind": kind});
        let scale = json!({"group": "autoscaling", "version": "v1", "kind": "Scale"});
        let expect = json!([
            {"resource": "flunders", "responseKind": own("Flunder"), "scope": "Namespaced",
             "singularResource": "flunder", "verbs": ["get", "list"], "shortNames": ["fl"],
             "subresources": [{"subresource": "scale", "responseKind": scale, "verbs": ["get"]}]},
            {"resource": "fischers", "responseKind": own("Fischer"), "scope": "Cluster",
             "singularResource": "fischer", "verbs": ["get"]},
        ]);
        assert_eq!(json!(aggregated("wardle.example.com", "v1", &list)), expect);
    }

    #[test]
    fn subresource_without_a_parent_gets_an_empty_parent_resource() {
        let part = |name: &str| json!({"name": name, "namespaced": true, "kind": "List", "verbs": ["get"]});
        let found = aggregated("g", "v1", &json!({"resources": [part("pods/a"), part("pods/b")]}));
        let kind = json!({"group": "g", "version": "v1", "kind": "List"});
        let parts = ["a", "b"].map(|name| json!({"subresource": name, "responseKind": kind, "verbs": ["get"]}));
        let expect = json!([{"resource": "pods", "responseKind": {"group": "", "version": "", "kind": ""},
            "scope": "Namespaced", "singularResource": "", "subresources": parts}]);
        assert_eq!(json!(found), expect);
    }
}
