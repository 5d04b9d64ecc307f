//! Tests the permissions of the accounts that every cluster has, before anything is granted to them. What they may do is listed in
//! `builtin.txt`. Everything else that discovery lists must be denied.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::json;

use super::CONCURRENCY;
use super::account::{Account, Api};
use super::routes::{NAMESPACES, Resource, VERBS};
use super::verbs::forms;

const ACCOUNTS: [(&str, &str, &[&str]); 5] = [
    ("anonymous", "system:anonymous", &["system:unauthenticated"]),
    ("no permissions", "somebody", &["system:authenticated"]),
    (
        "service account",
        "system:serviceaccount:a:default",
        &["system:serviceaccounts", "system:serviceaccounts:a", "system:authenticated"],
    ),
    (
        "bootstrap token",
        "system:bootstrap:abcdef",
        &["system:bootstrappers", "system:bootstrappers:kubeadm:default-node-token", "system:authenticated"],
    ),
    ("node", "system:node:n1", &["system:nodes", "system:authenticated"]),
];

pub async fn accounts_of_every_cluster(api: &Api, resources: &[Resource]) -> Result<()> {
    let mut lines = Vec::new();
    for (title, user, groups) in ACCOUNTS {
        let account = Account::named(user, groups);
        let mut allowed: BTreeMap<String, Vec<&str>> = BTreeMap::new();
        for (part, verb) in allowed_to(api, &account, resources).await? {
            let verbs = allowed.entry(part).or_default();
            if !verbs.contains(&verb) {
                verbs.push(verb);
            }
        }
        for (part, mut verbs) in allowed {
            verbs.sort_by_key(|verb| VERBS.iter().position(|v| v == verb));
            lines.push(format!("{title}: {part} {}", verbs.join(" ")));
        }
        let path = "/xebec/network-policies";
        if api.ask(&account, "GET", path, json!(null)).await?.code != 403 {
            lines.push(format!("{title}: {path} get"));
        }
    }
    let found = lines.join("\n") + "\n";
    let expected = include_str!("builtin.txt");
    let differences: Vec<String> = [("+", &found[..], expected), ("-", expected, &found[..])]
        .into_iter()
        .flat_map(|(sign, these, those)| {
            let others: Vec<&str> = those.lines().collect();
            let only = these.lines().filter(move |line| !others.contains(line));
            only.map(move |line| format!("{sign}{line}"))
        })
        .collect();
    ensure!(differences.is_empty(), "builtin.txt:\n{}", differences.join("\n"));
    Ok(())
}

/// Returns every pair of resource (or subresource) and verb for which `account` is authorized. It probes with the name of an unrelated
/// object, so permissions that are limited to the account's own objects do not count.
async fn allowed_to(api: &Api, account: &Account, resources: &[Resource]) -> Result<Vec<(String, &'static str)>> {
    let namespace = |resource: &Resource| {
        if resource.namespaced { NAMESPACES[0] } else { "" }
    };
    let forms = resources.iter().flat_map(|resource| forms(resource, namespace(resource), "another"));
    let asked = stream::iter(forms).map(|form| async move {
        let body = match form.method {
            "GET" | "GET websocket" | "DELETE" => serde_json::Value::Null,
            "PATCH json" => json!([]),
            _ => json!({}),
        };
        let response = api.ask(account, form.method, &form.path, body).await?;
        let part = match form.part.group.as_str() {
            "" => form.part.path(),
            group => format!("{}.{group}", form.part.path()),
        };
        let allowed = !response.denies(form.verb, &form.part);
        Ok::<_, anyhow::Error>(allowed.then_some((part, form.verb)))
    });
    let found: Vec<_> = asked.buffer_unordered(CONCURRENCY).try_collect().await?;
    Ok(found.into_iter().flatten().collect())
}
