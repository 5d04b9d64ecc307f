//! Logs the failures of the network's watches.

use node_io::WatchFailure;

/// Returns a function that logs the first failure in a row as a warning, and the following ones at the debug level. `what` names the
/// watched objects.
pub(crate) fn warn_once(what: &str) -> impl FnMut(WatchFailure) + Send + use<> {
    let what = what.to_owned();
    move |WatchFailure { error, is_repeated }| {
        if is_repeated {
            tracing::debug!(%error, "still cannot watch {what}");
        } else {
            tracing::warn!(%error, "failed to watch {what}; retrying");
        }
    }
}
