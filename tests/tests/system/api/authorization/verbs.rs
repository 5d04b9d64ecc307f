//! Tests that every request needs exactly the permission that upstream requires. That permission alone is enough, all other permissions on
//! the same resource together are not, and a permission in one namespace does not apply in another.

use anyhow::{Result, ensure};
use futures::{TryStreamExt, stream};
use serde_json::{Value, json};

use super::CONCURRENCY;
use super::account::{Account, Api};
use super::routes::{Fixture, NAMESPACES, Part, Resource, VERBS};

/// A URL query with an invalid `resourceVersion`, which makes a watch request end at once. The request still tests authorization, because
/// the authorizer runs before the `resourceVersion` is parsed.
const ENDS: &str = "resourceVersion=none";

/// One HTTP method and path with which a resource can be requested, and the RBAC verb that such a request needs.
#[derive(Clone, Debug)]
pub struct Form {
    pub method: &'static str,
    pub path: String,
    pub verb: &'static str,
    pub part: Part,
}

/// Returns every combination of HTTP method and path with which `resource` can be requested in `namespace`. An empty `namespace` means all
/// namespaces. For a namespaced resource, the requests for the single object `name` are then left out.
pub fn forms(resource: &Resource, namespace: &str, name: &str) -> Vec<Form> {
    let part = resource.part("");
    let all = resource.collection(namespace);
    let watched = resource.watched(namespace);
    let form = |method, path: String, verb| Form { method, path, verb, part: part.clone() };
    let mut forms = vec![
        form("GET", all.clone(), "list"),
        form("GET", format!("{all}?watch=1&{ENDS}"), "watch"),
        form("GET websocket", format!("{all}?watch=1&{ENDS}"), "watch"),
        form("GET", format!("{watched}?{ENDS}"), "watch"),
        form("DELETE", format!("{all}?dryRun=All"), "deletecollection"),
    ];
    if resource.namespaced && namespace.is_empty() {
        return forms;
    }
    let one = format!("{all}/{name}");
    forms.extend([
        form("POST", format!("{all}?dryRun=All"), "create"),
        form("GET", format!("{watched}/{name}?{ENDS}"), "watch"),
        form("GET", one.clone(), "get"),
        form("PUT", format!("{one}?dryRun=All"), "update"),
        form("DELETE", format!("{one}?dryRun=All"), "delete"),
    ]);
    let patches = ["PATCH merge", "PATCH json", "PATCH strategic-merge", "PATCH apply"];
    let patch = |method| form(method, format!("{one}?dryRun=All&fieldManager=f"), "patch");
    forms.extend(patches.map(patch));
    for part in resource.parts().into_iter().skip(1) {
        let path = format!("{one}/{}?dryRun=All", part.subresource);
        let methods =
            [("GET", "get"), ("PUT", "update"), ("PATCH merge", "patch"), ("POST", "create"), ("DELETE", "delete")];
        forms.extend(methods.map(|(method, verb)| Form { method, path: path.clone(), verb, part: part.clone() }));
    }
    forms
}

pub async fn one_permission_opens_one_route(api: &Api, resources: &[Resource], fixture: &Fixture) -> Result<()> {
    let mut questions = Vec::new();
    for resource in resources {
        let name = fixture.name(resource);
        let namespaces = if resource.namespaced { &["", NAMESPACES[0], NAMESPACES[1]][..] } else { &[""] };
        for namespace in namespaces {
            let forms = forms(resource, namespace, name);
            questions.extend(forms.into_iter().map(|form| (resource, *namespace, form)));
        }
    }
    ensure!(questions.len() > 1000, "discovery lists next to nothing");
    stream::iter(questions.into_iter().map(Ok))
        .try_for_each_concurrent(CONCURRENCY, |(resource, namespace, form)| check_route(api, resource, namespace, form))
        .await
}

async fn check_route(api: &Api, resource: &Resource, namespace: &str, form: Form) -> Result<()> {
    let needed = form.part.permission(form.verb);
    let anybody = Account::with([]);
    let response = api.ask(&anybody, form.method, &form.path, body(resource, namespace, &form));
    if !response.await?.denies(form.verb, &form.part) {
        // Everybody's by default, which `builtin.txt` lists.
        return Ok(());
    }
    let others = resource.parts().into_iter().flat_map(|part| {
        let permissions = VERBS.map(|verb| part.permission(verb));
        permissions.into_iter().filter(|permission| *permission != needed)
    });
    let here = format!("{needed}@{}", NAMESPACES[0]);
    let accounts = [
        ("the right alone", true, Account::with([needed.clone()])),
        ("all permissions but this", false, Account::with(others)),
        ("the right in one namespace", namespace == NAMESPACES[0], Account::with([here])),
    ];
    for (who, expected, account) in accounts {
        let body = body(resource, namespace, &form);
        let response = api.ask(&account, form.method, &form.path, body).await?;
        let allowed = !response.denies(form.verb, &form.part);
        ensure!(
            allowed == expected,
            "{} {} with {who}: {} {}, expected it {}",
            form.method,
            form.path,
            response.code,
            response.text,
            if expected { "to be let through" } else { "to be refused" },
        );
    }
    Ok(())
}

fn body(resource: &Resource, namespace: &str, form: &Form) -> Value {
    match form.method {
        "GET" | "GET websocket" | "DELETE" => Value::Null,
        "PATCH json" => json!([]),
        _ => resource.example(namespace),
    }
}
