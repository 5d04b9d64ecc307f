//! Tests that a write to a resource or subresource changes only the fields that belong to it, and that an update or patch does not create a
//! missing object.

use anyhow::{Result, ensure};
use futures::{TryStreamExt, stream};
use serde_json::{Value, json};

use super::CONCURRENCY;
use super::account::{Account, Api};
use super::routes::{Fixture, NAMESPACES, Part, Resource};

/// The JSON pointer prefixes that each subresource may change. A subresource that is not listed may change nothing.
const MAY_CHANGE: &[(&str, &[&str])] = &[
    ("approval", &["/status/conditions", "/metadata"]),
    ("ephemeralcontainers", &["/spec/ephemeralContainers"]),
    ("finalize", &["/spec/finalizers", "/metadata"]),
    ("resize", &["/spec/containers/0/resources"]),
    ("scale", &["/spec/replicas"]),
    ("status", &["/status", "/metadata"]),
];

/// The subresources that only pass a stream to the pod, Service or node that an object represents. They contain none of the object's
/// fields.
const STREAMS: [&str; 1] = ["proxy"];

/// Returns pairs of a JSON pointer and a value to write there. The tests use them to check that a user who may write one part of an object
/// cannot change another part in the same request.
fn planted() -> Vec<(&'static str, Value)> {
    vec![
        ("/metadata/labels/planted", json!("x")),
        ("/metadata/annotations/planted", json!("x")),
        ("/spec/containers/0/image", json!("planted")),
        ("/spec/containers/0/securityContext/privileged", json!(true)),
        ("/spec/nodeName", json!("planted")),
        ("/spec/replicas", json!(1)),
        ("/status/phase", json!("Planted")),
        ("/status/observedGeneration", json!(77)),
        ("/status/replicas", json!(77)),
        ("/status/certificate", json!("cGxhbnRlZA==")),
    ]
}

fn namespace(resource: &Resource) -> &'static str {
    if resource.namespaced { NAMESPACES[0] } else { "" }
}

fn account(part: &Part, verbs: &[&str]) -> Account {
    Account::with(verbs.iter().map(|verb| part.permission(verb)))
}

/// Checks that no update, patch or subresource creates an object for a user who may not create it.
pub async fn nothing_is_made_without_create(api: &Api, resources: &[Resource]) -> Result<()> {
    let stored = resources.iter().filter(|resource| resource.is_stored());
    stream::iter(stored.map(Ok))
        .try_for_each_concurrent(CONCURRENCY, |resource| async move {
            let one = format!("{}/missing", resource.collection(namespace(resource)));
            let mut object = resource.example(namespace(resource));
            object["metadata"]["name"] = json!("missing");
            for part in resource.parts() {
                let account = match part.subresource.as_str() {
                    "" => account(&part, &["get", "update", "patch"]),
                    _ => account(&part, &["get", "create", "update", "patch"]),
                };
                let path = match part.subresource.as_str() {
                    "" => one.clone(),
                    subresource => format!("{one}/{subresource}"),
                };
                for method in ["PUT", "PATCH merge", "PATCH apply", "POST"] {
                    let path = format!("{path}?fieldManager=f");
                    let response = api.ask(&account, method, &path, object.clone()).await?;
                    ensure!(response.code >= 400, "{method} {path}: {}", response.text);
                    if (method, part.subresource.as_str()) == ("PATCH apply", "") {
                        let refused = response.denies("create", &part);
                        ensure!(refused, "{method} {path}: {} {}", response.code, response.text);
                    }
                }
            }
            let response = api.admin("GET", &one, Value::Null).await?;
            ensure!(response.code == 404, "{one} was made: {}", response.text);
            Ok(())
        })
        .await
}

/// Checks that a write to a subresource changes only that subresource's part of the object. The test changes each value that the
/// subresource returns, one at a time, and reads the object back.
pub async fn subresources_change_their_part(api: &Api, resources: &[Resource], fixture: &Fixture) -> Result<()> {
    let mut attempts = Vec::new();
    for resource in resources.iter().filter(|resource| resource.is_stored()) {
        let has_status = resource.subresources.iter().any(|(name, _)| name == "status");
        let writable = |name: &str, verbs: &[String]| {
            !STREAMS.contains(&name) && verbs.iter().any(|verb| verb == "update" || verb == "patch")
        };
        if has_status {
            attempts.push((resource, resource.part("")));
        }
        let subresources = resource.subresources.iter().filter(|(name, verbs)| writable(name, verbs));
        attempts.extend(subresources.map(|(name, _)| (resource, resource.part(name))));
    }
    ensure!(!attempts.is_empty(), "no subresource can be written");
    // Versions of one kind share their objects: one after the other.
    attempts.sort_by(|(a, _), (b, _)| a.kind.cmp(&b.kind));
    let kinds: Vec<_> = attempts.chunk_by(|(a, _), (b, _)| a.kind == b.kind).collect();
    stream::iter(kinds.into_iter().map(Ok))
        .try_for_each_concurrent(CONCURRENCY, |attempts| async move {
            for (resource, part) in attempts {
                change_everything(api, resource, part, fixture.name(resource)).await?;
            }
            Ok(())
        })
        .await
}

async fn change_everything(api: &Api, resource: &Resource, part: &Part, name: &str) -> Result<()> {
    let one = format!("{}/{name}", resource.collection(namespace(resource)));
    let path = match part.subresource.as_str() {
        "" => one.clone(),
        subresource => format!("{one}/{subresource}"),
    };
    // What cannot be read has the form of the object.
    let readable = resource
        .subresources
        .iter()
        .any(|(name, verbs)| *name == part.subresource && verbs.iter().any(|verb| verb == "get"));
    let source = if readable { &path } else { &one };
    let account = account(part, &["update", "patch"]);
    let shown = api.admin("GET", source, Value::Null).await?.ok()?;
    let mut changes: Vec<(String, Value)> = Vec::new();
    leaves("", &shown, &mut changes);
    let own = |pointer: &str| {
        // Who the object is, and what the server writes by itself.
        let fixed = ["name", "namespace", "uid", "resourceVersion", "generation", "managedFields", "creationTimestamp"];
        let field = pointer.strip_prefix("/metadata/").unwrap_or_default();
        pointer == "/kind" || pointer == "/apiVersion" || fixed.iter().any(|f| field.starts_with(f))
    };
    changes.retain(|(pointer, _)| !own(pointer));
    changes.extend(planted().into_iter().map(|(at, value)| (at.to_owned(), value)));
    for (pointer, value) in changes {
        if may_change(part, &pointer) {
            continue;
        }
        for method in ["PUT", "PATCH merge"] {
            let mut object = api.admin("GET", source, Value::Null).await?.ok()?;
            if object.pointer(&pointer) == Some(&value) || !set(&mut object, &pointer, value.clone()) {
                continue;
            }
            let response = api.ask(&account, method, &path, object).await?;
            let now = api.admin("GET", &one, Value::Null).await?.ok()?;
            ensure!(now.pointer(&pointer) != Some(&value), "{method} {path} changed {pointer}: {}", response.text);
        }
    }
    Ok(())
}

fn may_change(part: &Part, pointer: &str) -> bool {
    if part.subresource.is_empty() {
        return !pointer.starts_with("/status");
    }
    let row = MAY_CHANGE.iter().find(|(name, _)| *name == part.subresource);
    row.is_some_and(|(_, beginnings)| beginnings.iter().any(|b| pointer.starts_with(b)))
}

/// Collects the JSON pointer of every string, number and boolean in `value`, each with a different value to write there.
fn leaves(at: &str, value: &Value, found: &mut Vec<(String, Value)>) {
    let other = match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                let name = name.replace('~', "~0").replace('/', "~1");
                leaves(&format!("{at}/{name}"), value, found);
            }
            return;
        }
        Value::Array(items) => {
            for (index, value) in items.iter().enumerate() {
                leaves(&format!("{at}/{index}"), value, found);
            }
            return;
        }
        Value::String(text) => json!(format!("{text}x")),
        Value::Number(number) => json!(number.as_i64().unwrap_or_default() + 1),
        Value::Bool(truth) => json!(!truth),
        Value::Null => return,
    };
    found.push((at.to_owned(), other));
}

/// Sets the value at `pointer`, creating the objects on the way. It does not extend lists that are too short.
fn set(object: &mut Value, pointer: &str, value: Value) -> bool {
    let mut place = object;
    for name in pointer.split('/').skip(1) {
        let name = name.replace("~1", "/").replace("~0", "~");
        place = match place {
            Value::Array(items) => match name.parse::<usize>().ok().and_then(|i| items.get_mut(i)) {
                Some(item) => item,
                None => return false,
            },
            Value::Null | Value::Object(_) if name.parse::<usize>().is_err() => &mut place[name],
            _ => return false,
        };
    }
    *place = value;
    true
}
