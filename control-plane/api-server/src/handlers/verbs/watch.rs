//! watch: determines where a watch starts. The module `watch_body` produces its events.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/endpoints/handlers/watch.go`.

use std::sync::Arc;
use std::time::Duration;

use api_machinery::Status;
use bytes::Bytes;
use features::Gate;
use futures::future::ready;
use futures::stream;
use http::StatusCode;
use http::header::HeaderValue;
use rand::Rng;

use super::watch_body::{WatchBody, WatchForm};
use crate::endpoints::body::{ByteStream, ResponseBody, Unsent};
use crate::endpoints::websocket::{Messages, WebSocketClient};
use crate::endpoints::{Context, Response, compression};
use crate::handlers::Core;
use crate::registry::Resource;
use crate::storage::cache::{Account, ResumeError};
use crate::storage::errors::from_store;
use crate::storage::scope::ReadRevision;

/// The minimum duration of a watch without `timeoutSeconds`. It lasts up to twice as long, so that not all watches end together.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(1800);
/// The upper limit of a watch's `timeoutSeconds`. It keeps the deadline from overflowing the clock.
const LONGEST_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);

const TOO_MUCH_UNSENT: &str = "Too many events of watches have not been read, please try again later.";

/// What the response of a watch needs to know of its format.
struct Channel {
    content_type: HeaderValue,
    messages: Messages,
    /// The event that ends the watch if its user has too many unsent bytes.
    rejection: Bytes,
}

pub(super) async fn run(core: &Core, cx: &Context, resource: &Resource) -> Result<Response, Status> {
    let query = &cx.query;
    let form = WatchForm::new(core, cx, &cx.info)?;
    let channel = Channel {
        content_type: form.content_type(),
        messages: form.messages(),
        rejection: form.error(&Status::too_many_requests(TOO_MUCH_UNSENT, 1)),
    };
    let scope = Arc::new(cx.scope(resource)?);
    let cache = resource.stored("watch")?;
    resource.wait_until_fresh(&core.caches, ReadRevision::Any).await?;
    let mut watch = match scope.read_revision {
        ReadRevision::At(revision) => {
            let resumed = match resource.view {
                None => core.caches.watch_after(cache, revision, scope).await,
                // The store has these objects as they were before a webhook converted them.
                Some(_) => cache.watch_after(revision, scope).map_err(ResumeError::TooOld),
            };
            match resumed {
                Ok(watch) => watch,
                Err(ResumeError::Store(error)) => return Err(from_store(error)),
                // A watch that cannot start where it was asked to says so as its only event, as upstream's cache does.
                Err(ResumeError::TooOld(oldest)) => {
                    let event = form.error(&Status::too_old_resource_version(revision, oldest));
                    let events = stream::once(ready(Ok(event)));
                    return response(cx, channel, Box::pin(events)).await;
                }
            }
        }
        read_revision => {
            resource.wait_until_fresh(&core.caches, read_revision).await?;
            let initial = query.send_initial_events != Some(false);
            let watch = core.caches.watch_from_now(cache, scope, initial).await;
            watch.map_err(from_store)?
        }
    };
    if !watch.charge_to(Account::of(&cx.user.name)) {
        return Err(Status::too_many_requests(TOO_MUCH_UNSENT, 1));
    }
    let timeout = match query.timeout_seconds {
        Some(seconds) if seconds > 0 => Duration::from_secs(seconds).min(LONGEST_TIMEOUT),
        _ => DEFAULT_TIMEOUT + DEFAULT_TIMEOUT.mul_f64(rand::rng().random_range(0.0..1.0)),
    };
    let events = WatchBody::new(
        core.caches.clone(),
        watch,
        form,
        timeout,
        query.allow_watch_bookmarks,
        query.send_initial_events == Some(true),
        core.stop.clone(),
    );
    response(cx, channel, Box::pin(events)).await
}

/// Builds the response that delivers the events, either as a body of the given content type or as WebSocket messages.
async fn response(
    cx: &Context,
    Channel { content_type, messages, rejection }: Channel,
    events: ByteStream,
) -> Result<Response, Status> {
    if let Some(client) = WebSocketClient::of(cx).await? {
        let events = Unsent::new(&cx.user.name, true).limit(events, Ok(rejection));
        return Ok(client.response(events, messages));
    }
    let mut rejection = Ok(rejection);
    let mut response = Response::new(StatusCode::OK, content_type, ResponseBody::Stream(events));
    if cx.query.send_initial_events == Some(true)
        && cx.features.enabled(Gate::WatchListCompression)
        && compression::is_accepted(&cx.headers, cx.features)
    {
        compression::compress_stream(&mut response);
        // No event can follow a lost part of a gzip stream.
        rejection = Err(std::io::Error::other(TOO_MUCH_UNSENT));
    }
    if let ResponseBody::Stream(chunks) = response.body {
        response.body = ResponseBody::Stream(Unsent::new(&cx.user.name, false).limit(chunks, rejection));
    }
    Ok(response)
}
