//! LimitPodHardAntiAffinityTopology: a pod's required anti-affinity may not have a wider topology than a single node.
//!
//! Upstream: `plugin/pkg/admission/antiaffinity`.

use api_machinery::{ObjectExt, Status};
use dyn_async::dyn_async;

use super::{forbid, writes};
use crate::interfaces::{Admission, Attributes};

const HOSTNAME: &str = "kubernetes.io/hostname";
const TERMS: [&str; 4] = ["spec", "affinity", "podAntiAffinity", "requiredDuringSchedulingIgnoredDuringExecution"];

pub(super) struct LimitPodHardAntiAffinityTopology;

#[dyn_async]
impl Admission for LimitPodHardAntiAffinityTopology {
    fn name(&self) -> &'static str {
        "LimitPodHardAntiAffinityTopology"
    }

    fn handles(&self, attributes: &Attributes) -> bool {
        writes(attributes, "pods")
    }

    async fn validate(&self, attributes: &Attributes) -> Result<(), Status> {
        let terms = attributes.object.iter().flat_map(|pod| pod.list(&TERMS));
        let other = terms.map(|term| term.text(&["topologyKey"])).find(|key| *key != HOSTNAME);
        other.map_or(Ok(()), |key| {
            let field = "affinity.PodAntiAffinity.RequiredDuringScheduling";
            Err(forbid(attributes, format!("{field} has TopologyKey {key} but only key {HOSTNAME} is allowed")))
        })
    }
}
