//! Helpers for the authorization tests: the resources that API discovery lists, the requests that can be made for each, and an example
//! object of every kind.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use anyhow::{Context, Result};
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};

use super::CONCURRENCY;
use super::account::Api;

/// The test's namespaces. Some names are prefixes of others, as happens in practice.
pub const NAMESPACES: [&str; 3] = ["a", "a-b", "ab"];
/// Verbs that RBAC knows for resources.
pub const VERBS: [&str; 8] = ["get", "list", "watch", "create", "update", "patch", "delete", "deletecollection"];
/// The name of the example objects that the test creates in advance, for kinds that allow any name.
const HELD: &str = "held";

/// A resource or one of its subresources.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    pub group: String,
    pub plural: String,
    /// The name of the subresource, or empty for the resource itself.
    pub subresource: String,
}

impl Part {
    /// Returns the name that RBAC uses, such as `pods` or `pods/status`.
    pub fn path(&self) -> String {
        match self.subresource.as_str() {
            "" => self.plural.clone(),
            subresource => format!("{}/{subresource}", self.plural),
        }
    }

    /// Returns the name of the user group to which the test grants `verb` on this resource or subresource.
    pub fn permission(&self, verb: &str) -> String {
        format!("{verb}:{}.{}", self.path(), self.group)
    }
}

/// A resource in one version, as discovery shows it.
#[derive(Clone, Debug)]
pub struct Resource {
    pub group: String,
    pub api_version: String,
    pub kind: String,
    pub plural: String,
    pub namespaced: bool,
    pub verbs: Vec<String>,
    /// The name of each subresource, with its verbs.
    pub subresources: Vec<(String, Vec<String>)>,
}

impl Resource {
    pub fn part(&self, subresource: &str) -> Part {
        Part { group: self.group.clone(), plural: self.plural.clone(), subresource: subresource.to_owned() }
    }

    /// Returns the resource itself, followed by its subresources.
    pub fn parts(&self) -> Vec<Part> {
        let subresources = self.subresources.iter().map(|(name, _)| name.as_str());
        std::iter::once("").chain(subresources).map(|name| self.part(name)).collect()
    }

    /// Returns whether this resource's objects are persisted, unlike those of a TokenReview. That is taken to be the case if it supports
    /// both `create` and `list`.
    pub fn is_stored(&self) -> bool {
        self.verbs.iter().any(|verb| verb == "list") && self.verbs.iter().any(|v| v == "create")
    }

    fn root(&self) -> String {
        match self.group.as_str() {
            "" => format!("/api/{}", self.api_version),
            _ => format!("/apis/{}", self.api_version),
        }
    }

    /// Returns the path of the resource's collection. An empty `namespace` means all namespaces.
    pub fn collection(&self, namespace: &str) -> String {
        self.below(&self.root(), namespace)
    }

    /// Returns the path of the resource's collection under the deprecated `/watch/` prefix, which serves only watches.
    pub fn watched(&self, namespace: &str) -> String {
        self.below(&format!("{}/watch", self.root()), namespace)
    }

    fn below(&self, root: &str, namespace: &str) -> String {
        if self.namespaced && !namespace.is_empty() {
            format!("{root}/namespaces/{namespace}/{}", self.plural)
        } else {
            format!("{root}/{}", self.plural)
        }
    }

    /// Returns the smallest valid object of this resource's kind. `namespace` may be empty.
    pub fn example(&self, namespace: &str) -> Value {
        static EXAMPLES: LazyLock<BTreeMap<String, Value>> =
            LazyLock::new(|| serde_json::from_str(include_str!("examples.json")).expect("examples.json"));
        let mut object = EXAMPLES.get(&self.kind).cloned().unwrap_or(json!({}));
        let text = object.to_string().replace("$NS", namespace);
        object = serde_json::from_str(&text).expect("JSON");
        object["apiVersion"] = json!(self.api_version);
        object["kind"] = json!(self.kind);
        let metadata = &mut object["metadata"];
        if metadata["name"].is_null() {
            metadata["name"] = json!(HELD);
        }
        metadata["annotations"] = json!({"of": format!("namespace {namespace}.")});
        object
    }
}

/// Returns every resource that discovery lists, in every version.
pub async fn discover(api: &Api) -> Result<Vec<Resource>> {
    let mut versions = vec!["/api/v1".to_owned()];
    let groups = api.admin("GET", "/apis", Value::Null).await?.ok()?;
    for group in groups["groups"].as_array().context("groups")? {
        for version in group["versions"].as_array().context("versions")? {
            let version = version["groupVersion"].as_str().context("a version")?;
            versions.push(format!("/apis/{version}"));
        }
    }
    let mut found: Vec<Resource> = Vec::new();
    for path in versions {
        let list = api.admin("GET", &path, Value::Null).await?.ok()?;
        let api_version = list["groupVersion"].as_str().context("groupVersion")?;
        let group = api_version.split_once('/').map_or("", |(group, _)| group);
        let mut resources: Vec<Resource> = Vec::new();
        for row in list["resources"].as_array().context("resources")? {
            let name = row["name"].as_str().context("a name")?;
            let verbs: Vec<String> = serde_json::from_value(row["verbs"].clone())?;
            if let Some((plural, subresource)) = name.split_once('/') {
                let owner = resources.iter_mut().find(|r| r.plural == plural);
                let owner = owner.with_context(|| format!("{name} without its resource"))?;
                owner.subresources.push((subresource.to_owned(), verbs));
                continue;
            }
            resources.push(Resource {
                group: group.to_owned(),
                api_version: api_version.to_owned(),
                kind: row["kind"].as_str().context("a kind")?.to_owned(),
                plural: name.to_owned(),
                namespaced: row["namespaced"] == true,
                verbs,
                subresources: Vec::new(),
            });
        }
        found.extend(resources);
    }
    Ok(found)
}

/// The test fixture: an object of every stored kind in every namespace, and the permissions for all resources and subresources.
pub struct Fixture(BTreeMap<(String, String), String>);

impl Fixture {
    pub async fn create(api: &Api, resources: &[Resource]) -> Result<Self> {
        for name in NAMESPACES {
            let body = json!({"metadata": {"name": name}});
            api.admin("POST", "/api/v1/namespaces", body).await?.ok()?;
        }
        let mut parts: Vec<Part> = Vec::new();
        for part in resources.iter().flat_map(Resource::parts) {
            if !parts.contains(&part) {
                parts.push(part);
            }
        }
        stream::iter(parts.iter().map(Ok)).try_for_each_concurrent(CONCURRENCY, |part| api.grant(part, &VERBS)).await?;
        let names = stream::iter(resources.iter().filter(|r| r.is_stored()))
            .map(|resource| create(api, resource))
            .buffer_unordered(CONCURRENCY)
            .try_collect()
            .await?;
        Ok(Self(names))
    }

    /// Returns the name of the example objects of `resource` that the test has created in advance.
    pub fn name(&self, resource: &Resource) -> &str {
        let key = (resource.api_version.clone(), resource.plural.clone());
        self.0.get(&key).map_or(HELD, String::as_str)
    }
}

async fn create(api: &Api, resource: &Resource) -> Result<((String, String), String)> {
    let namespaces = if resource.namespaced { &NAMESPACES[..] } else { &[""] };
    let mut name = String::new();
    for namespace in namespaces {
        let object = resource.example(namespace);
        name = object["metadata"]["name"].as_str().unwrap_or_default().to_owned();
        let path = resource.collection(namespace);
        let response = api.admin("POST", &path, object).await?;
        // Another version of the kind, or the cluster itself, has made it.
        if response.code != 409 {
            response.ok().with_context(|| format!("{} needs a valid example in examples.json", resource.kind))?;
        }
    }
    Ok(((resource.api_version.clone(), resource.plural.clone()), name))
}
