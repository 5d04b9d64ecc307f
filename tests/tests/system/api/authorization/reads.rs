//! Tests that a user who may read one namespace sees all of its objects and none of another namespace's, in every way of reading.

use anyhow::{Result, ensure};
use futures::{TryStreamExt, stream};
use serde_json::Value;

use super::CONCURRENCY;
use super::account::{Account, Api};
use super::routes::{Fixture, NAMESPACES, Resource};

pub async fn a_namespace_shows_its_own(api: &Api, resources: &[Resource], fixture: &Fixture) -> Result<()> {
    let [here, ..] = NAMESPACES;
    let mut reads = Vec::new();
    for resource in resources.iter().filter(|r| r.is_stored() && r.namespaced) {
        let all = resource.collection(here);
        let watched = resource.watched(here);
        let first = "allowWatchBookmarks=1&sendInitialEvents=1&resourceVersionMatch=NotOlderThan";
        let named = format!("fieldSelector=metadata.name%3D{}", fixture.name(resource));
        let paths = [
            ("GET", all.clone()),
            ("GET", format!("{all}?{named}")),
            ("GET", format!("{all}?resourceVersion=0&limit=5000")),
            ("GET", format!("{all}?watch=1&timeoutSeconds=1")),
            ("GET", format!("{all}?watch=1&timeoutSeconds=1&{named}")),
            ("GET", format!("{all}?watch=1&timeoutSeconds=1&resourceVersion=0")),
            ("GET", format!("{all}?watch=1&timeoutSeconds=1&{first}")),
            ("GET", format!("{watched}?timeoutSeconds=1")),
            ("GET websocket", format!("{all}?watch=1&timeoutSeconds=1")),
            ("GET protobuf", all.clone()),
            ("GET protobuf", format!("{all}?watch=1&timeoutSeconds=1")),
            ("GET metadata", all.clone()),
            ("GET table", all.clone()),
            ("DELETE", format!("{all}?dryRun=All")),
        ];
        reads.extend(paths.map(|(method, path)| (resource, method, path)));
    }
    stream::iter(reads.into_iter().map(Ok))
        .try_for_each_concurrent(2 * CONCURRENCY, |(resource, method, path)| async move {
            let permissions = ["get", "list", "watch", "deletecollection"];
            let permission = |verb| format!("{}@{here}", resource.part("").permission(verb));
            let account = Account::with(permissions.map(permission));
            let response = api.ask(&account, method, &path, Value::Null).await?;
            let shows = |namespace: &str| response.text.contains(&format!("namespace {namespace}."));
            ensure!(
                response.code == 200 && shows(here),
                "{method} {path} hides its own: {} {}",
                response.code,
                response.text
            );
            for other in &NAMESPACES[1..] {
                ensure!(!shows(other), "{method} {path} shows {other}: {}", response.text);
            }
            Ok(())
        })
        .await
}
