//! Lists and watches objects forever, and retries after each failure.

use std::fmt::Debug;

use futures::StreamExt;
use futures::stream::BoxStream;
use kube::runtime::WatchStreamExt;
use kube::runtime::watcher::{Config, Event, watcher};
use kube::{Api, Resource};
use node_io::WatchBackoff;
use serde::de::DeserializeOwned;

/// Returns the events of a watch that is retried with a backoff. The first failure in a row is logged as a warning, in which `what` names
/// the objects.
pub(crate) fn retrying_watch<K>(
    api: Api<K>,
    config: Config,
    what: &str,
) -> BoxStream<'static, Event<K>>
where
    K: Resource + Clone + DeserializeOwned + Debug + Send + 'static,
{
    let (what, mut is_failing) = (what.to_owned(), false);
    let results = watcher(api, config).backoff(WatchBackoff::default());
    let events = results.filter_map(move |result| {
        match &result {
            Ok(event) => is_failing &= !is_complete(event),
            Err(error) if is_failing => tracing::debug!(%error, "still cannot watch {what}"),
            Err(error) => {
                tracing::warn!(%error, "failed to watch {what}; retrying");
                is_failing = true;
            }
        }
        std::future::ready(result.ok())
    });
    events.boxed()
}

/// Returns whether the watch's consumer has a complete set of objects after this event. Returns `false` for the events in the middle of a
/// list.
pub(crate) fn is_complete<K>(event: &Event<K>) -> bool {
    matches!(event, Event::InitDone | Event::Apply(_) | Event::Delete(_))
}
