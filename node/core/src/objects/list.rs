//! A cache of all objects of a kind that match a selector, kept current by one watch.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use futures::StreamExt;
use kube::runtime::watcher::{self, Event};
use kube::{Api, Resource};
use node_io::retrying_watch;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

/// Objects by their namespace, which is empty for a cluster-scoped kind, and their name.
pub type ByName<K> = BTreeMap<(String, String), Arc<K>>;

/// A watched list of objects. Dropping it ends the watch.
pub struct WatchedList<K> {
    objects: watch::Receiver<Option<ByName<K>>>,
    _watching: AbortOnDropHandle<()>,
}

impl<K> WatchedList<K>
where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static,
{
    /// Starts the watch. `changed` is called after the initial list and after each change.
    pub fn start(api: Api<K>, config: watcher::Config, changed: impl Fn() + Send + 'static) -> Self {
        let (sender, objects) = watch::channel(None);
        let task = tokio::spawn(async move {
            let mut events = retrying_watch(api, config, |failure| {
                tracing::debug!(error = %failure.error, kind = %K::kind(&()), "failed to watch objects that pods need");
            });
            let mut listed = ByName::new();
            while let Some(event) = events.next().await {
                if sender.send_if_modified(|known| apply(event, &mut listed, known)) {
                    changed();
                }
            }
        });
        Self { objects, _watching: AbortOnDropHandle::new(task) }
    }

    /// Returns a receiver of the objects, which are `None` until the initial list has arrived.
    pub fn subscribe(&self) -> watch::Receiver<Option<ByName<K>>> {
        self.objects.clone()
    }
}

/// Applies a watch event to `known`, the current objects, and returns whether they may have changed. During a relist, `listed` collects the
/// objects until the list is complete, and then replaces `known`.
fn apply<K: Resource>(event: Event<K>, listed: &mut ByName<K>, known: &mut Option<ByName<K>>) -> bool {
    let key = |object: &K| {
        let meta = object.meta();
        (meta.namespace.clone().unwrap_or_default(), meta.name.clone().unwrap_or_default())
    };
    let is_visible = !matches!(event, Event::Init | Event::InitApply(_));
    match event {
        Event::Init => listed.clear(),
        Event::InitApply(object) => drop(listed.insert(key(&object), Arc::new(object))),
        Event::InitDone => *known = Some(std::mem::take(listed)),
        Event::Apply(object) => drop(known.get_or_insert_default().insert(key(&object), Arc::new(object))),
        Event::Delete(object) => drop(known.get_or_insert_default().remove(&key(&object))),
    }
    is_visible
}
