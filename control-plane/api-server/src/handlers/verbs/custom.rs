//! Runs requests for custom resources so that, on every API server, a request is handled with a CRD that includes all changes made before
//! the request arrived.
//!
//! A write to the store succeeds only if the CRD is still current (`write::put`). For every other outcome (a read, a rejection, a dry run,
//! a write that changes nothing) the CRD is checked afterwards, and the request is run again if the CRD was outdated.

use std::sync::Arc;

use api_machinery::Status;

use super::{find, run_on};
use crate::endpoints::body::RequestBody;
use crate::endpoints::{Context, Response};
use crate::handlers::Core;
use crate::registry::Resource;

/// The maximum number of times that a request is run while its CRD keeps changing.
const ATTEMPTS_LIMIT: usize = 5;

pub(super) async fn run(
    core: &Core,
    cx: &Context,
    mut resource: Arc<Resource>,
    body: RequestBody,
) -> Result<Response, Status> {
    let body = body.read().await?;
    for _ in 1..ATTEMPTS_LIMIT {
        let outcome = run_on(core, cx, &resource, RequestBody::Ready(body.clone())).await;
        let code = outcome.as_ref().map_or_else(|status| status.code, |response| response.status.as_u16());
        if !is_outdated(core, cx, &resource, code).await? {
            return outcome;
        }
        cx.recorder.forget_warnings();
        resource = find(core, &cx.info).await?;
    }
    run_on(core, cx, &resource, RequestBody::Ready(body)).await
}

/// Returns whether a request for a custom resource, which ended with the status `code`, was handled under a definition of its CRD that had
/// already been replaced.
async fn is_outdated(core: &Core, cx: &Context, resource: &Resource, code: u16) -> Result<bool, Status> {
    let Some(crd_state) = &resource.crd_state else {
        return Ok(false);
    };
    match code {
        // A watch ends by itself when its CRD changes, and one over a WebSocket cannot start twice.
        ..200 => return Ok(false),
        200..300 if cx.recorder.has_written() => return Ok(false),
        // The caches are as new as the read asked for.
        200..300 if cx.info.is_read_only() => {}
        500.. => return Ok(crd_state.is_outdated()),
        // Without a quorum no CRD changes, and the outcome stands.
        _ => drop(core.caches.catch_up().await),
    }
    crd_state.settle(&core.registry, &core.caches).await?;
    Ok(crd_state.is_outdated())
}
