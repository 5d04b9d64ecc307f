//! deletecollection: every object that a list would show, many at once.

use api_machinery::Status;
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::Value;

use super::{delete, list};
use crate::endpoints::body::RequestBody;
use crate::endpoints::{Context, Response, render};
use crate::handlers::Core;
use crate::registry::Resource;

/// Objects that are deleted at the same time, so that the store can flush them together.
const CONCURRENT: usize = 32;

fn unchecked(_: &Value) -> Result<(), Status> {
    Ok(())
}

pub(super) async fn run(
    core: &Core,
    cx: &Context,
    resource: &Resource,
    body: RequestBody,
) -> Result<Response, Status> {
    let options = delete::options(cx, body).await?;
    let (meta, objects) = list::read(core, cx, resource).await?;
    let deletes = objects.iter().map(|object| async {
        match delete::delete_object(core, cx, resource, object.name(), &options, &unchecked).await {
            Err(status) if !status.is_not_found() => Err(status),
            _ => Ok(()),
        }
    });
    let running: Vec<_> = deletes.collect();
    stream::iter(running)
        .buffer_unordered(CONCURRENT)
        .try_collect::<()>()
        .await?;
    render::list(&core.heavy, cx, resource, &meta, objects).await
}
