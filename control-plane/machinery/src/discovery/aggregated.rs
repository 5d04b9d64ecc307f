//! Aggregated discovery, which describes all API groups at once. A client needs only two requests, to `/api` and `/apis`, instead of one
//! per group.

use serde::Serialize;

use super::{strings, subresources_of, verb_names, verbs_of};
use crate::kind::{Kind, KindTable};

/// The `apiVersion` of the aggregated discovery document.
const API_VERSION: &str = "apidiscovery.k8s.io/v2";

/// Builds the aggregated discovery document at `/api`.
pub fn aggregated_api(table: &KindTable) -> ApiGroupDiscoveryList {
    list(table, &[""])
}

/// Builds the aggregated discovery document at `/apis`.
pub fn aggregated_apis(table: &KindTable) -> ApiGroupDiscoveryList {
    let groups: Vec<&str> = table.groups().into_iter().filter(|g| !g.is_empty()).collect();
    list(table, &groups)
}

fn list(table: &KindTable, groups: &[&str]) -> ApiGroupDiscoveryList {
    let items = groups.iter().map(|group| GroupDiscovery {
        metadata: GroupMeta { name: (*group).to_owned() },
        versions: table
            .versions(group)
            .into_iter()
            .map(|version| VersionDiscovery {
                version: version.to_owned(),
                resources: table.in_version(group, version).iter().map(|kind| resource(kind)).collect(),
                freshness: "Current",
            })
            .collect(),
    });
    ApiGroupDiscoveryList {
        kind: "APIGroupDiscoveryList",
        api_version: API_VERSION,
        metadata: Empty {},
        items: items.collect(),
    }
}

fn resource(kind: &Kind) -> ResourceDiscovery {
    // Only custom resources name the group and version that they stand in.
    let (group, version) = if kind.is_custom() { (kind.group.as_ref(), kind.versions[0].as_ref()) } else { ("", "") };
    let response_kind = |group: &str, version: &str, kind: &str| ResponseKind {
        group: group.to_owned(),
        version: version.to_owned(),
        kind: kind.to_owned(),
    };
    let subresources = subresources_of(kind)
        .into_iter()
        .map(|sub| SubresourceDiscovery {
            subresource: sub.name.to_string(),
            response_kind: response_kind(
                sub.group.as_deref().unwrap_or(group),
                sub.version.as_deref().unwrap_or(version),
                &sub.kind,
            ),
            verbs: verb_names(sub.verbs),
        })
        .collect();
    ResourceDiscovery {
        resource: kind.plural.to_string(),
        response_kind: response_kind(group, version, &kind.kind),
        scope: if kind.namespaced { "Namespaced" } else { "Cluster" },
        singular_resource: kind.singular.to_string(),
        verbs: verbs_of(kind),
        short_names: strings(&kind.short_names),
        categories: strings(&kind.categories),
        subresources,
    }
}

/// The `APIGroupDiscoveryList` document of aggregated discovery.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ApiGroupDiscoveryList {
    kind: &'static str,
    api_version: &'static str,
    metadata: Empty,
    items: Vec<GroupDiscovery>,
}

#[derive(Debug, Clone, Serialize)]
struct Empty {}

#[derive(Debug, Clone, Serialize)]
struct GroupDiscovery {
    metadata: GroupMeta,
    versions: Vec<VersionDiscovery>,
}

#[derive(Debug, Clone, Serialize)]
struct GroupMeta {
    #[serde(skip_serializing_if = "String::is_empty")]
    name: String,
}

#[derive(Debug, Clone, Serialize)]
struct VersionDiscovery {
    version: String,
    resources: Vec<ResourceDiscovery>,
    freshness: &'static str,
}

#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
struct ResourceDiscovery {
    resource: String,
    response_kind: ResponseKind,
    scope: &'static str,
    singular_resource: String,
    verbs: Vec<&'static str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    short_names: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    categories: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    subresources: Vec<SubresourceDiscovery>,
}

#[derive(Debug, Clone, Serialize)]
struct ResponseKind {
    group: String,
    version: String,
    kind: String,
}

#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
struct SubresourceDiscovery {
    subresource: String,
    response_kind: ResponseKind,
    verbs: Vec<&'static str>,
}
