//! Discovers which resources the API serves, and reads the metadata of their objects. It is for controllers that handle all kinds in the
//! same way. Any of the responses that it reads may come from an aggregated API server.

use api_client::{Client, Verb, escape};
use api_machinery::{ListResponse, Status, decode_response, scan};
use bytes::Bytes;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

/// The metadata fields of an object of any kind that decide whether and how it is deleted, such as its finalizers and owner references.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Metadata {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) uid: String,
    pub(crate) resource_version: String,
    pub(crate) deletion_timestamp: Option<IgnoredAny>,
    pub(crate) finalizers: Vec<String>,
    pub(crate) owner_references: Vec<OwnerReference>,
}

impl Metadata {
    /// Parses an object's metadata, without parsing the rest of the object.
    pub(crate) fn of(object: &[u8]) -> Result<Self, Status> {
        let without = scan::take_managed_fields(object);
        let object = without.as_ref().map_or(object, |(_, rest)| rest);
        let metadata = scan::find(object, &["metadata"]).unwrap_or_default();
        decode_response(metadata).map_err(|error| Status::internal_error(format!("metadata: {error}")))
    }

    pub(crate) fn has_finalizer(&self, finalizer: &str) -> bool {
        self.finalizers.iter().any(|f| f == finalizer)
    }
}

/// Fetches one page of the list at `path`, and returns the metadata of its objects.
pub(crate) async fn list(client: &Client, path: String) -> Result<Vec<Metadata>, Status> {
    Ok(page(client, path).await?.0)
}

/// Returns the metadata of the objects on one page of a list, and the continue token, which is empty after the last page.
pub(crate) async fn page(client: &Client, path: String) -> Result<(Vec<Metadata>, String), Status> {
    let body = client.raw(Verb::Get, path.clone(), "application/json", Bytes::new()).await?;
    let list = ListResponse::parse(&body);
    let list = list.map_err(|error| Status::internal_error(format!("{path}: {error}")))?;
    let items = list.items.into_iter().map(Metadata::of);
    Ok((items.collect::<Result<_, _>>()?, list.continue_token))
}

/// One resource in its preferred version.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ApiResource {
    pub(crate) group: String,
    pub(crate) version: String,
    pub(crate) plural: String,
    pub(crate) kind: String,
    pub(crate) namespaced: bool,
    pub(crate) verbs: Vec<String>,
}

impl ApiResource {
    /// Returns the resource's API version: `v1` or `GROUP/VERSION`.
    pub(crate) fn api_version(&self) -> String {
        if self.group.is_empty() { self.version.clone() } else { format!("{}/{}", self.group, self.version) }
    }

    /// Returns the resource's qualified name: `PLURAL` or `PLURAL.GROUP`.
    pub(crate) fn name(&self) -> String {
        if self.group.is_empty() { self.plural.clone() } else { format!("{}.{}", self.plural, self.group) }
    }

    pub(crate) fn can(&self, verb: &str) -> bool {
        self.verbs.iter().any(|v| v == verb)
    }

    /// Returns the API path of the object `name`, or of the collection if `name` is empty.
    pub(crate) fn path(&self, namespace: Option<&str>, name: &str) -> String {
        let root = if self.group.is_empty() { "/api" } else { "/apis" };
        let mut path = format!("{root}/{}", self.api_version());
        if let Some(namespace) = namespace.filter(|n| !n.is_empty() && self.namespaced) {
            path.push_str("/namespaces/");
            path.push_str(namespace);
        }
        path.push('/');
        path.push_str(&self.plural);
        if !name.is_empty() {
            path.push('/');
            path.push_str(&escape(name));
        }
        path
    }
}

/// The result of discovery, including the groups whose discovery failed (an aggregated API that is down).
#[derive(Debug, Default)]
pub(crate) struct Discovered {
    pub(crate) resources: Vec<ApiResource>,
    pub(crate) failed_groups: Vec<(String, Status)>,
}

impl Discovered {
    /// Returns whether the discovery of any version of the group failed.
    pub(crate) fn has_failed(&self, group: &str) -> bool {
        let mut failed = self.failed_groups.iter().filter_map(|(name, _)| name.split_once('/'));
        failed.any(|(failed, _)| failed == group)
    }
}

#[derive(Deserialize)]
struct Versions {
    versions: Vec<String>,
}

#[derive(Deserialize)]
struct Groups {
    groups: Vec<Group>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Group {
    name: String,
    versions: Vec<GroupVersion>,
    preferred_version: Option<GroupVersion>,
}

impl Group {
    /// Returns the API group's versions, with the preferred one first.
    fn by_preference(self) -> Vec<String> {
        let preferred = self.preferred_version.map(|v| v.version);
        let others = self.versions.into_iter().map(|v| v.version);
        let others = others.filter(|v| Some(v) != preferred.as_ref());
        preferred.iter().cloned().chain(others).collect()
    }
}

#[derive(Deserialize)]
struct GroupVersion {
    version: String,
}

#[derive(Deserialize)]
struct Resources {
    #[serde(default)]
    resources: Vec<Resource>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Resource {
    name: String,
    kind: String,
    namespaced: bool,
    verbs: Vec<String>,
}

/// Discovers all API resources, without subresources. Each resource is listed once: in the preferred version of its group, or else in the
/// first version that serves it.
pub(crate) async fn discover(client: &Client) -> Result<Discovered, Status> {
    let core: Versions = read(client, "/api".into()).await?;
    let groups: Groups = read(client, "/apis".into()).await?;
    let mut found = Discovered::default();
    add_group(client, &mut found, "", &core.versions).await;
    for group in groups.groups {
        let name = group.name.clone();
        add_group(client, &mut found, &name, &group.by_preference()).await;
    }
    Ok(found)
}

/// Discovers the resources of one group, each in its preferred version or the first that serves it.
pub(crate) async fn discover_group(client: &Client, group: &str) -> Result<Discovered, Status> {
    let versions = match group {
        "" => read::<Versions>(client, "/api".into()).await?.versions,
        group => {
            let group: Group = read(client, format!("/apis/{}", escape(group))).await?;
            group.by_preference()
        }
    };
    let mut found = Discovered::default();
    add_group(client, &mut found, group, &versions).await;
    Ok(found)
}

/// Returns the plural name and kind of each resource in a group version. The result is empty if that version is not served.
pub(crate) async fn kinds(client: &Client, group: &str, version: &str) -> Result<Vec<(String, String)>, Status> {
    let list: Resources = match read(client, path(group, version)).await {
        Err(status) if status.is_not_found() => return Ok(Vec::new()),
        list => list?,
    };
    let resources = list.resources.into_iter();
    Ok(resources.map(|r| (r.name, r.kind)).collect())
}

fn path(group: &str, version: &str) -> String {
    match group {
        "" => format!("/api/{version}"),
        group => format!("/apis/{group}/{version}"),
    }
}

async fn add_group(client: &Client, found: &mut Discovered, group: &str, versions: &[String]) {
    for version in versions {
        match read::<Resources>(client, path(group, version)).await {
            Ok(list) => {
                for resource in list.resources.into_iter().filter(|r| !r.name.contains('/')) {
                    if found.resources.iter().any(|known| known.group == group && known.plural == resource.name) {
                        continue;
                    }
                    found.resources.push(ApiResource {
                        group: group.into(),
                        version: version.clone(),
                        plural: resource.name,
                        kind: resource.kind,
                        namespaced: resource.namespaced,
                        verbs: resource.verbs,
                    });
                }
            }
            Err(status) => found.failed_groups.push((format!("{group}/{version}"), status)),
        }
    }
}

async fn read<T: DeserializeOwned>(client: &Client, path: String) -> Result<T, Status> {
    let body = client.raw(Verb::Get, path.clone(), "application/json", Bytes::new()).await?;
    decode_response(&body).map_err(|error| Status::internal_error(format!("{path}: {error}")))
}

#[cfg(test)]
mod tests {
    use super::ApiResource;

    #[test]
    fn resource_paths_follow_the_kubernetes_rest_api_conventions() {
        let resource = |group: &str, namespaced| ApiResource {
            group: group.into(),
            version: "v1".into(),
            plural: "things".into(),
            kind: "Thing".into(),
            namespaced,
            verbs: vec![],
        };
        assert_eq!(resource("", true).path(Some("ns"), "a"), "/api/v1/namespaces/ns/things/a");
        assert_eq!(resource("x.io", false).path(Some("ns"), ""), "/apis/x.io/v1/things");
    }
}
