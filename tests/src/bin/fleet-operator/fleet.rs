//! The test operator's custom resource `Fleet` in its two versions, and the conversion between them.

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::core::crd::{MergeError, merge_crds};
use kube::{CustomResource, CustomResourceExt};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub const GROUP: &str = "navy.example";

/// The desired state of a fleet, which is a group of ships.
#[derive(CustomResource, Clone, Debug, Deserialize, Serialize, JsonSchema)]
#[kube(
    group = "navy.example",
    version = "v1",
    kind = "Fleet",
    namespaced,
    shortname = "fl",
    status = "FleetStatus",
    scale(spec_replicas_path = ".spec.ships", status_replicas_path = ".status.ships"),
    printcolumn(json_path = ".spec.ships", name = "Ships", type_ = "integer"),
    printcolumn(json_path = ".spec.flagship", name = "Flagship", type_ = "string")
)]
#[serde(rename_all = "camelCase")]
pub struct FleetSpec {
    /// The desired number of ships in the fleet.
    #[schemars(range(min = 0, max = 50))]
    pub ships: u32,
    /// The name of the fleet's leading ship. The operator sets a default if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub flagship: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FleetStatus {
    /// The number of ships in the fleet's roster.
    pub ships: u32,
    pub observed_generation: i64,
}

mod old {
    use super::*;

    /// The desired state of a fleet in version v1alpha1, where the number of ships is called `size`.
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

/// Returns the Fleet CRD with both versions, but without its conversion webhook.
pub fn definition() -> Result<CustomResourceDefinition, MergeError> {
    merge_crds(vec![Fleet::crd(), old::Fleet::crd()], "v1")
}

/// Converts a Fleet to the API version `version`. Returns `None` for an unknown version, or for an object without a spec.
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
