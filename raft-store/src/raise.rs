//! A watched number that only grows: its subscribers are woken for higher values only.

use tokio::sync::watch::Sender;

/// Raises what is watched to `value`, unless it is there already.
pub fn raise<T: Ord>(watched: &Sender<T>, value: T) {
    watched.send_if_modified(|newest| {
        let newer = *newest < value;
        if newer {
            *newest = value;
        }
        newer
    });
}
