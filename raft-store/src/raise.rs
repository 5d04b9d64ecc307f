//! A helper for a watch channel whose value only increases. Subscribers are woken only when the value becomes higher.

use tokio::sync::watch::Sender;

/// Raises the watched value to `value`, unless it is already at least that high.
pub fn raise<T: Ord>(watched: &Sender<T>, value: T) {
    watched.send_if_modified(|newest| {
        let newer = *newest < value;
        if newer {
            *newest = value;
        }
        newer
    });
}
