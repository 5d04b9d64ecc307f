//! Handles `deletecollection`, which deletes every object that a list would return, several at a time.

use api_machinery::Status;
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::Value;

use super::{delete, delete_unreadable, list};
use crate::endpoints::body::RequestBody;
use crate::endpoints::{Context, Response, render};
use crate::handlers::Core;
use crate::registry::Resource;

/// The number of objects that are deleted concurrently, so that the store can flush their deletions to disk together.
const CONCURRENT: usize = 32;

fn unchecked(_: &Value) -> Result<(), Status> {
    Ok(())
}

pub(super) async fn run(core: &Core, cx: &Context, resource: &Resource, body: RequestBody) -> Result<Response, Status> {
    let options = delete::options(cx, body).await?;
    if options.ignores_read_errors {
        let why = "is not allowed with DELETECOLLECTION, try again after removing the option";
        return Err(delete_unreadable::invalid_option(why));
    }
    let (meta, objects) = list::read(core, cx, resource).await?;
    let options = &options;
    let deletes = objects.clone().into_iter().map(|object| async move {
        let listed = Some(object.clone());
        match delete::delete_listed(core, cx, resource, object.name(), listed, options, &unchecked).await {
            Err(status) if !status.is_not_found() => Err(status),
            _ => Ok(()),
        }
    });
    stream::iter(deletes).buffer_unordered(CONCURRENT).try_collect::<()>().await?;
    render::list(&core.heavy, cx, resource, &meta, objects).await
}
