//! DenyServiceExternalIPs: rejects new `externalIPs` in a Service, because they can be used to intercept other users' traffic
//! (CVE-2020-8554).
//!
//! Upstream: `plugin/pkg/admission/network/denyserviceexternalips`.

use std::collections::HashSet;

use api_machinery::{ObjectExt, Status};
use dyn_async::dyn_async;
use serde_json::Value;

use super::{forbid, writes};
use crate::interfaces::{Admission, Attributes};

pub(super) struct DenyServiceExternalIps;

fn addresses(service: Option<&Value>) -> HashSet<&Value> {
    service.into_iter().flat_map(|service| service.list(&["spec", "externalIPs"])).collect()
}

#[dyn_async]
impl Admission for DenyServiceExternalIps {
    fn name(&self) -> &'static str {
        "DenyServiceExternalIPs"
    }

    fn handles(&self, attributes: &Attributes) -> bool {
        writes(attributes, "services")
    }

    async fn validate(&self, attributes: &Attributes) -> Result<(), Status> {
        if addresses(attributes.object.as_ref()).is_subset(&addresses(attributes.old.as_deref())) {
            Ok(())
        } else {
            Err(forbid(attributes, "Use of external IPs is denied by admission control"))
        }
    }
}
