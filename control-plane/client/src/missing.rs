//! Waits for the deletion of one object, for the loops that create it again.

use std::time::Duration;

use futures::StreamExt;

use crate::{Backend, ObjectKey, RawEvent, WatchStream};

/// The shortest wait. It paces a caller whose object cannot be created, or is deleted again at once.
const SHORTEST_WAIT: Duration = Duration::from_secs(1);

/// Returns once the object does not exist, but not before a second has passed. It also returns if the watch fails, so the caller must
/// tolerate an object that exists.
pub async fn wait_until_missing(backend: &dyn Backend, group: &str, plural: &str, key: ObjectKey) {
    tokio::time::sleep(SHORTEST_WAIT).await;
    if let Ok(events) = backend.watch_namespace(group, plural, &key.namespace) {
        until_missing(events, &key).await;
    }
}

async fn until_missing(mut events: WatchStream, key: &ObjectKey) {
    let mut exists = false;
    while let Some(event) = events.next().await {
        match event {
            RawEvent::Applied { json } => exists = exists || ObjectKey::of_json(&json) == *key,
            RawEvent::Restarted => exists = false,
            RawEvent::Deleted { json } if ObjectKey::of_json(&json) == *key => return,
            RawEvent::Synced if !exists => return,
            RawEvent::Deleted { .. } | RawEvent::Synced => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::{FutureExt, stream};

    use super::*;
    use crate::RawEvent::{Restarted, Synced};

    #[test]
    fn object_is_missing_after_its_deletion_or_a_list_without_it() {
        let json = |name: &str| Bytes::from(format!(r#"{{"metadata":{{"name":"{name}"}}}}"#));
        let applied = |name| RawEvent::Applied { json: json(name) };
        let deleted = |name| RawEvent::Deleted { json: json(name) };
        for (events, expected) in [
            (vec![applied("b")], false),
            (vec![applied("b"), Synced], true),
            (vec![applied("a"), applied("b"), Synced, deleted("b")], false),
            (vec![applied("a"), Synced, deleted("a")], true),
            (vec![applied("a"), Synced, Restarted, Synced], true),
        ] {
            let watch = stream::iter(events.clone()).chain(stream::pending()).boxed();
            let is_missing = until_missing(watch, &ObjectKey::new("", "a")).now_or_never().is_some();
            assert_eq!(is_missing, expected, "{events:?}");
        }
    }
}
