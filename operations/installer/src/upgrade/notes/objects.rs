//! Finds the objects that the upgrade notes affect.

use anyhow::Result;
use api_machinery::ObjectExt;
use kube::Client;
use kube::api::{ListParams, Request};
use serde_json::Value;

/// The number of objects that one request lists.
const PAGE: u32 = 500;
/// The maximum number of objects that are named for one note. The rest are only counted.
const MAX_NAMED: usize = 20;

/// Calls `visit` with each object of the collection at `path`.
pub async fn each(client: &Client, path: &str, mut visit: impl FnMut(&Value)) -> Result<()> {
    let mut parameters = ListParams::default().limit(PAGE);
    loop {
        let page: Value = match client.request(Request::new(path).list(&parameters)?).await {
            // Without its CRD, a kind has no objects.
            Err(kube::Error::Api(status)) if status.code == 404 => return Ok(()),
            page => page?,
        };
        page.list(&["items"]).iter().for_each(&mut visit);
        match page.text(&["metadata", "continue"]) {
            "" => return Ok(()),
            token => parameters = parameters.continue_token(token),
        }
    }
}

/// Returns the names of the objects at `path` for which `is_affected` holds.
pub async fn matching(client: &Client, path: &str, is_affected: impl Fn(&Value) -> bool) -> Result<Vec<String>> {
    let plural = path.rsplit('/').next().unwrap_or(path);
    let mut affected = Vec::new();
    let visit = |object: &Value| {
        if is_affected(object) {
            affected.push(match object.namespace() {
                "" => format!("{plural}/{}", object.name()),
                namespace => format!("{plural}/{} in the namespace {namespace}", object.name()),
            });
        }
    };
    each(client, path, visit).await?;
    if affected.len() > MAX_NAMED {
        let further = affected.split_off(MAX_NAMED).len();
        affected.push(format!("and {further} more"));
    }
    Ok(affected)
}
