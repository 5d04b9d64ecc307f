//! Logs the failures of the network's watches.

/// Returns a function that logs the first failure in a row as a warning, and the following ones at the debug level. `$what` names the
/// watched objects. This is a macro so that the lines belong to the calling module, which `--log-level` can select.
macro_rules! warn_once {
    ($what:expr) => {{
        let what = ToString::to_string($what);
        move |node_io::WatchFailure { error, is_repeated }| {
            if is_repeated {
                tracing::debug!(%error, "still cannot watch {what}");
            } else {
                tracing::warn!(%error, "failed to watch {what}; retrying");
            }
        }
    }};
}
pub(crate) use warn_once;
