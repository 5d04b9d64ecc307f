//! Compares the generated OpenAPI documents with those of an upstream API server, if these are available.

use features::{Features, KubernetesVersion};

use super::*;

/// The features with which upstream served the golden documents.
const GOLDEN: Features = Features::of(KubernetesVersion::V1_36);

fn document(path: &str, features: Features) -> Value {
    let mut out = Vec::new();
    assert!(write_openapi_v3(&KindTable::of(features), path, &mut out).expect("memory does not fail"));
    serde_json::from_slice(&out).expect("a document is JSON")
}

fn golden(path: &str) -> Option<Value> {
    let folder = testbed_core::skip::outside_data("kubernetes/openapi-v3")?;
    let file = folder.join(format!("{}_openapi.json", path.replace('/', "__")));
    let text = std::fs::read(file).ok()?;
    Some(serde_json::from_slice(&text).expect("golden data is JSON"))
}

/// Normalizes a document for comparison by removing free-form text and sorting unordered lists.
fn plain(value: &mut Value) {
    match value {
        Value::Object(map) => {
            if map.get("description").is_some_and(Value::is_string) {
                map.shift_remove("description");
            }
            // The documents in upstream's repository are written without them.
            if map.get("enum").is_some_and(Value::is_array) {
                map.shift_remove("enum");
            }
            if let Some(Value::Array(required)) = map.get_mut("required") {
                required.sort_by_key(Value::to_string);
            }
            // Without a description there is no need to wrap a reference.
            if let Some(Value::Array(all)) = map.get("allOf").cloned() {
                map.shift_remove("allOf");
                map.insert("$ref".into(), all[0]["$ref"].clone());
            }
            map.values_mut().for_each(plain);
        }
        Value::Array(items) => items.iter_mut().for_each(plain),
        _ => {}
    }
}

fn versions() -> Vec<String> {
    let table = KindTable::of(GOLDEN);
    document_paths(&table).into_iter().filter(|path| path.starts_with("api") && path != "apis").collect()
}

#[test]
fn openapi_schemas_match_upstream() {
    let mut compared = 0;
    for path in versions() {
        let Some(mut expect) = golden(&path) else {
            continue;
        };
        let mut found = document(&path, GOLDEN);
        let name = "io.k8s.kube-aggregator.pkg.apis.apiregistration.v1.APIServiceSpec";
        // A list type on a field that is no list: upstream publishes it, and it means nothing.
        if let Some(Value::Object(ca)) =
            expect["components"]["schemas"].pointer_mut(&format!("/{name}/properties/caBundle"))
        {
            ca.shift_remove("x-kubernetes-list-type");
        }
        for document in [&mut expect, &mut found] {
            plain(&mut document["components"]["schemas"]);
        }
        let expect = expect["components"]["schemas"].as_object().expect("schemas");
        let found = found["components"]["schemas"].as_object().expect("schemas");
        for (name, schema) in expect {
            assert_eq!(found.get(name), Some(schema), "{path} {name}");
            compared += 1;
        }
        assert_eq!(found.len(), expect.len(), "{path}");
    }
    println!("{compared} schemas compared");
}

/// Returns every operation of an OpenAPI document as one line: method, path, id, action, kind and parameters.
fn operations_of(document: &Value) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for (path, item) in document["paths"].as_object().expect("paths") {
        for (method, operation) in item.as_object().expect("a path item") {
            if method == "parameters" {
                continue;
            }
            let lists = [&item["parameters"], &operation["parameters"]];
            let parameters: BTreeSet<String> = lists
                .iter()
                .flat_map(|list| list.as_array().into_iter().flatten())
                .map(|p| format!("{}:{}", p["in"].as_str().unwrap_or("?"), p["name"].as_str().unwrap_or("?")))
                .collect();
            lines.insert(format!(
                "{method} {path} {} {} {} {parameters:?}",
                operation["operationId"],
                operation["x-kubernetes-action"],
                operation["x-kubernetes-group-version-kind"]
            ));
        }
    }
    lines
}

#[test]
fn openapi_operations_match_upstream() {
    for path in versions() {
        let Some(expect) = golden(&path) else {
            continue;
        };
        let (expect, found) = (operations_of(&expect), operations_of(&document(&path, GOLDEN)));
        let missing: Vec<_> = expect.difference(&found).collect();
        let surplus: Vec<_> = found.difference(&expect).collect();
        assert!(missing.is_empty() && surplus.is_empty(), "{path}: missing {missing:#?}, surplus {surplus:#?}");
    }
}

#[test]
fn openapi_index_lists_every_document_with_its_hash() {
    let table = KindTable::of(Features::NEWEST);
    let index = openapi_v3_index(&table);
    let url = index["paths"]["apis/apps/v1"]["serverRelativeURL"].as_str().expect("a URL");
    let hash = openapi_v3_hash(&table, "apis/apps/v1").expect("a hash");
    assert_eq!(url, format!("/openapi/v3/apis/apps/v1?hash={hash}"));
    assert_ne!(Some(hash), openapi_v3_hash(&table, "apis/batch/v1"));
    assert!(!write_openapi_v3(&table, "apis/nothing/v1", &mut Vec::new()).expect("memory does not fail"));
}

#[test]
fn openapi_fields_have_descriptions() {
    let document = document("apis/apps/v1", Features::NEWEST);
    let spec = &document["components"]["schemas"]["io.k8s.api.apps.v1.DeploymentSpec"];
    let replicas = spec["properties"]["replicas"]["description"].as_str().expect("a description");
    assert!(replicas.contains("pods"), "{replicas}");
    let patch = &document["paths"]["/apis/apps/v1/namespaces/{namespace}/deployments/{name}"]["patch"];
    let names: Vec<_> = patch["parameters"].as_array().expect("parameters").iter().map(|p| &p["name"]).collect();
    assert!(names.contains(&&Value::from("fieldValidation")), "{names:?}");
}

fn assert_v2_has_no_dangling_references(features: Features) {
    let table = KindTable::of(features);
    let mut out = Vec::new();
    openapi_v2(&table, &OpenApiParts::default(), &mut out).expect("memory does not fail");
    let document: Value = serde_json::from_slice(&out).expect("JSON");
    let definitions = document["definitions"].as_object().expect("definitions");
    let mut open = vec![&document];
    while let Some(value) = open.pop() {
        match value {
            Value::Object(map) => {
                if let Some(Value::String(target)) = map.get("$ref") {
                    let name = target.strip_prefix("#/definitions/").expect("a v2 reference");
                    assert!(definitions.contains_key(name), "{name}");
                }
                open.extend(map.values());
            }
            Value::Array(items) => open.extend(items),
            _ => {}
        }
    }
    let encoded = openapi_v2_protobuf(&table, &OpenApiParts::default());
    assert!(encoded.starts_with(b"\x0a\x032.0\x12"), "the message begins with swagger and info");
    assert!(encoded.len() > out.len() / 4);
}

#[test]
fn openapi_schemas_list_the_allowed_values_of_enum_fields_and_of_enum_list_items() {
    let core = document("api/v1", Features::NEWEST);
    let of = |name: &str| &core["components"]["schemas"][format!("io.k8s.api.core.v1.{name}")]["properties"];
    assert_eq!(of("PodSpec")["restartPolicy"]["enum"], json!(["Always", "Never", "OnFailure"]));
    let modes = &of("PersistentVolumeClaimSpec")["accessModes"];
    assert_eq!(modes["items"]["enum"][0], "ReadOnlyMany");
}

#[test]
fn openapi_documents_match_the_selected_kubernetes_version() {
    let mut hashes = BTreeSet::new();
    for version in KubernetesVersion::SUPPORTED {
        let features = Features::of(version);
        let is_new = version >= KubernetesVersion::V1_37;
        let certificates = document("apis/certificates.k8s.io/v1", features);
        let bundles = &certificates["paths"]["/apis/certificates.k8s.io/v1/clustertrustbundles"];
        assert_eq!(bundles.is_object(), is_new, "{version}");
        let apps = document("apis/apps/v1", features);
        let probe = &apps["components"]["schemas"]["io.k8s.api.core.v1.HTTPGetAction"];
        let protocol = &probe["properties"]["protocol"];
        assert_eq!(protocol["description"].is_string(), is_new, "{version}");
        assert_eq!(protocol["enum"].is_array(), is_new, "{version}");
        assert!(hashes.insert(openapi_v3_hash(&KindTable::of(features), "apis/apps/v1")));
        assert_v2_has_no_dangling_references(features);
    }
}
