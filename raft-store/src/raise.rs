//! A watched number that only grows: its subscribers are woken for higher values only.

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
