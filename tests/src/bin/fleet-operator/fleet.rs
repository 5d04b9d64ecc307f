//! What a fleet is, in both versions, and the conversion between them.

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::core::crd::{MergeError, merge_crds};
use kube::{CustomResource, CustomResourceExt};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub const GROUP: &str = "navy.example";

/// Ships that sail together.
#[derive(CustomResource, Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[kube(
    group = "navy.example",
    version = "v1",
    kind = "Fleet",
    namespaced,
    shortname = "fl",
    status = "FleetStatus",
    scale(
        spec_replicas_path = ".spec.ships",
        status_replicas_path = ".status.ships"
    ),
    printcolumn(json_path = ".spec.ships", name = "Ships", type_ = "integer"),
    printcolumn(json_path = ".spec.flagship", name = "Flagship", type_ = "string")
)]
#[serde(rename_all = "camelCase")]
pub struct FleetSpec {
    /// How many ships there are.
    #[schemars(range(min = 0, max = 50))]
    pub ships: u32,
    /// The ship that leads; the operator finds a name where there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub flagship: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FleetStatus {
    /// Ships that are in the roster.
    pub ships: u32,
    pub observed_generation: i64,
}

mod old {
    use super::*;

    /// As it was: the number of ships was called size.
    #[derive(CustomResource, Clone, Debug, Deserialize, Serialize, JsonSchema)]
    #[kube(
        group = "navy.example",
        version = "v1alpha1",
        kind = "Fleet",
        namespaced,
        shortname = "fl",
        status = "FleetStatus"
    )]
    pub struct FleetSpec {
        pub size: u32,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub flagship: Option<String>,
    }
}

/// Both versions in one CRD; conversion is not in it yet.
pub fn definition() -> Result<CustomResourceDefinition, MergeError> {
    merge_crds(vec![Fleet::crd(), old::Fleet::crd()], "v1")
}

/// The same fleet in another version.
pub fn convert(mut fleet: Value, version: &str) -> Option<Value> {
    let (from, to) = match version.strip_prefix(GROUP)? {
        "/v1" => ("size", "ships"),
        "/v1alpha1" => ("ships", "size"),
        _ => return None,
    };
    fleet["apiVersion"] = version.into();
    let spec = fleet.get_mut("spec")?.as_object_mut()?;
    if let Some(number) = spec.remove(from) {
        spec.insert(to.to_owned(), number);
    }
    Some(fleet)
}
