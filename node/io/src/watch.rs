//! The node's one watch-and-retry loop: it lists and watches objects forever, and backs off after each failure. The caller decides how a
//! failure is reported.

use std::fmt::Debug;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use kube::runtime::WatchStreamExt;
use kube::runtime::watcher::{self, Config, Event};
use kube::{Api, Resource};
use serde::de::DeserializeOwned;

use crate::backoff::WatchBackoff;

/// A failure of a watch, after which the watch is retried.
#[derive(Debug)]
pub struct WatchFailure {
    pub error: watcher::Error,
    /// Whether the watch has failed before, and has not recovered since.
    pub is_repeated: bool,
}

/// Returns the events of a watch that is retried with a backoff. `report` is called with each failure.
pub fn retrying_watch<K>(
    api: Api<K>,
    config: Config,
    report: impl FnMut(WatchFailure) + Send + 'static,
) -> BoxStream<'static, Event<K>>
where
    K: Resource + Clone + DeserializeOwned + Debug + Send + 'static,
{
    retry(watcher::watcher(api, config), is_complete, report)
}

/// Watches one object like [`retrying_watch`]. The stream has the object, or `None` if it does not exist, after each change and each list.
pub fn retrying_object_watch<K>(
    api: Api<K>,
    name: &str,
    report: impl FnMut(WatchFailure) + Send + 'static,
) -> BoxStream<'static, Option<K>>
where
    K: Resource + Clone + DeserializeOwned + Debug + Send + 'static,
{
    retry(watcher::watch_object(api, name), |_| true, report)
}

/// Returns whether the watch's consumer has a complete set of objects after this event. Returns `false` for the events in the middle of a
/// list.
pub fn is_complete<K>(event: &Event<K>) -> bool {
    matches!(event, Event::InitDone | Event::Apply(_) | Event::Delete(_))
}

/// Returns the successful items of a watch, and pauses after each failure. `has_recovered` says whether an item ends a series of failures.
fn retry<T: Send + 'static>(
    results: impl Stream<Item = watcher::Result<T>> + Send + 'static,
    has_recovered: fn(&T) -> bool,
    mut report: impl FnMut(WatchFailure) + Send + 'static,
) -> BoxStream<'static, T> {
    let mut is_failing = false;
    let results = results.backoff(WatchBackoff::default());
    let items = results.filter_map(move |result: watcher::Result<T>| {
        std::future::ready(match result {
            Ok(item) => {
                is_failing &= !has_recovered(&item);
                Some(item)
            }
            Err(error) => {
                let is_repeated = std::mem::replace(&mut is_failing, true);
                report(WatchFailure { error, is_repeated });
                None
            }
        })
    });
    items.boxed()
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn watch_continues_after_a_pause_and_its_failures_count_as_repeated_until_a_list_completes() {
        let failure = || Err(watcher::Error::NoResourceVersion);
        let results: [watcher::Result<Event<()>>; 5] =
            [failure(), Ok(Event::Init), failure(), Ok(Event::InitDone), failure()];
        let (sender, reports) = mpsc::channel();
        let report = move |failure: WatchFailure| sender.send(failure.is_repeated).unwrap();
        let start = tokio::time::Instant::now();
        let events = retry(futures::stream::iter(results), is_complete, report);
        let events: Vec<_> = events.collect().await;
        assert!(matches!(events[..], [Event::Init, Event::InitDone]));
        assert_eq!(Vec::from_iter(reports.try_iter()), [false, true, false]);
        assert!(start.elapsed() >= Duration::from_secs(1));
    }
}
